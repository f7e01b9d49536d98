//! Files that schemas may use without a reference to them: Confluent's registry and clients have them built in.
//!
//! Most files of `google/protobuf` come with `prost-reflect`. The remaining built-in files are in the directory
//! `known`, reduced to what decoding needs.

use prost_reflect::DescriptorPool;
use prost_reflect::prost_types::FileDescriptorProto;
use std::sync::LazyLock;

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("known/", $name)))),*]
    };
}

const TEXTS: &[(&str, &str)] = files![
    "confluent/meta.proto",
    "confluent/type/decimal.proto",
    "confluent/type/variant.proto",
    "confluent/types/decimal.proto",
    "google/protobuf/api.proto",
    "google/type/calendar_period.proto",
    "google/type/color.proto",
    "google/type/date.proto",
    "google/type/datetime.proto",
    "google/type/dayofweek.proto",
    "google/type/decimal.proto",
    "google/type/expr.proto",
    "google/type/fraction.proto",
    "google/type/interval.proto",
    "google/type/latlng.proto",
    "google/type/localized_text.proto",
    "google/type/money.proto",
    "google/type/month.proto",
    "google/type/phone_number.proto",
    "google/type/postal_address.proto",
    "google/type/quaternion.proto",
    "google/type/timeofday.proto",
];

/// All built-in files.
pub(super) static FILES: LazyLock<Vec<FileDescriptorProto>> = LazyLock::new(|| {
    let ours = TEXTS
        .iter()
        .map(|(name, text)| super::file(name, text).expect("a valid built-in file"));
    DescriptorPool::global()
        .file_descriptor_protos()
        .cloned()
        .chain(ours)
        .collect()
});

#[cfg(test)]
mod tests {
    #[test]
    fn all_known_files_compile() {
        let imports: String = super::TEXTS
            .iter()
            .map(|(name, _)| format!("import {name:?};\n"))
            .collect();
        let text = format!("syntax = \"proto3\";\n{imports} message M {{ confluent.type.Decimal d = 1; }}");
        super::super::ProtobufSchema::parse(&text, std::iter::empty(), &|_| ()).unwrap();
    }
}
