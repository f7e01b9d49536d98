//! Frees librdkafka's objects, and reads its strings and arrays.

use rdkafka::bindings::{rd_kafka_topic_partition_list_t, rd_kafka_topic_partition_t};
use std::ffi::{CStr, CString, c_char};
use std::ptr::NonNull;

/// An object of librdkafka, with the function that frees it.
pub(crate) struct Owned<T> {
    pointer: NonNull<T>,
    destroy: unsafe extern "C" fn(*mut T),
}

impl<T> Owned<T> {
    /// Takes ownership of an object. Returns `None` for a null pointer.
    ///
    /// # Safety
    /// `destroy` must be able to free the object when the result is dropped, and no other code may free it.
    pub unsafe fn new(pointer: *mut T, destroy: unsafe extern "C" fn(*mut T)) -> Option<Self> {
        NonNull::new(pointer).map(|pointer| Self { pointer, destroy })
    }

    pub fn as_ptr(&self) -> *mut T {
        self.pointer.as_ptr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: the caller of `new` has promised that `destroy` can free the object, and that no other code frees it.
        unsafe { (self.destroy)(self.as_ptr()) }
    }
}

/// Converts text to a C string. Text that contains a NUL byte becomes the empty string. No name in Kafka contains that
/// byte.
pub(crate) fn c_string(text: &str) -> CString {
    CString::new(text).unwrap_or_default()
}

/// Copies a C string. A null pointer gives an empty string.
///
/// # Safety
/// `text` is null or a C string.
pub(crate) unsafe fn text(text: *const c_char) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: `text` is not null, so the caller promises that it is a C string.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}

/// # Safety
/// `first` is null, or points to `count` items that live for `'a`.
pub(crate) unsafe fn nullable_slice<'a, T>(first: *const T, count: usize) -> Option<&'a [T]> {
    // SAFETY: the caller promises that a non-null `first` points to `count` items that live for `'a`.
    (!first.is_null()).then(|| unsafe { std::slice::from_raw_parts(first, count) })
}

/// Returns the array of pointers that `get` reads from `owner`.
///
/// # Safety
/// `owner` is what `get` expects, and lives for `'a`.
pub(crate) unsafe fn list<'a, O, T>(
    get: unsafe extern "C" fn(*const O, *mut usize) -> *mut *const T,
    owner: *const O,
) -> &'a [*const T] {
    let mut count = 0;
    // SAFETY: the caller promises that `owner` is a valid argument for `get`, and lives for `'a`.
    unsafe {
        let first = get(owner, &raw mut count);
        nullable_slice(first, count).unwrap_or_default()
    }
}

/// # Safety
/// `list` is null, or lives for `'a`.
pub(crate) unsafe fn partitions<'a>(list: *const rd_kafka_topic_partition_list_t) -> &'a [rd_kafka_topic_partition_t] {
    // SAFETY: the caller promises that `list` is null, or lives for `'a`.
    let entries = unsafe {
        list.as_ref()
            .and_then(|list| nullable_slice(list.elems, list.cnt as usize))
    };
    entries.unwrap_or_default()
}
