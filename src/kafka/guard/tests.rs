use super::*;
use crate::schema::put_varint;
use crate::table::TABLE;
use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, RequestKind};
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Writes random bodies that match a layout, without nulls.
struct Writer {
    rng: StdRng,
    out: BytesMut,
    version: i16,
    flexible: bool,
    tags: bool,
}

impl Writer {
    fn varint(&mut self, n: u32) {
        put_varint(&mut self.out, n as usize);
    }

    fn len(&mut self, n: usize, wide: bool) {
        match (self.flexible, wide) {
            (true, _) => self.varint(n as u32 + 1),
            (false, true) => self.out.put_i32(n as i32),
            (false, false) => self.out.put_i16(n as i16),
        }
    }

    fn structure(&mut self, fields: &[Field]) {
        for field in fields {
            if field.tag.is_none() && field.is_in(self.version) {
                self.value(&field.shape);
            }
        }
        if self.flexible {
            self.tagged(fields);
        }
    }

    fn tagged(&mut self, fields: &[Field]) {
        let known = fields.iter().filter(|f| self.tags && f.is_in(self.version));
        let known: Vec<_> = known.filter_map(|f| Some((f.tag?, &f.shape))).collect();
        let unknown = u32::from(self.tags && self.rng.random_ratio(1, 3));
        self.varint(known.len() as u32 + unknown);
        for (tag, shape) in known {
            self.varint(tag);
            let outer = std::mem::take(&mut self.out);
            self.value(shape);
            let content = std::mem::replace(&mut self.out, outer);
            self.varint(content.len() as u32);
            self.out.extend_from_slice(&content);
        }
        if unknown > 0 {
            self.varint(77);
            self.varint(3);
            self.out.extend_from_slice(b"abc");
        }
    }

    fn value(&mut self, shape: &Shape) {
        match shape {
            Shape::Fixed(n) => {
                // Small numbers, so that booleans and enums survive a round trip through the codec.
                let last = self.rng.random_range(0..2u8);
                self.out.extend_from_slice(&vec![0; n - 1]);
                self.out.put_u8(last);
            }
            Shape::Text | Shape::Blob => {
                let n = self.rng.random_range(0..200usize);
                self.len(n, matches!(shape, Shape::Blob));
                self.out.extend_from_slice(&vec![b'x'; n]);
            }
            Shape::Values(of) => {
                let n = self.rng.random_range(0..4usize);
                self.len(n, true);
                (0..n).for_each(|_| self.value(of));
            }
            Shape::Structs(fields) => {
                let n = self.rng.random_range(0..4usize);
                self.len(n, true);
                (0..n).for_each(|_| self.structure(fields));
            }
            Shape::Struct(fields) => self.structure(fields),
        }
    }
}

fn body(api: &Api, version: i16, seed: u64, tags: bool) -> Bytes {
    let mut writer = Writer {
        rng: StdRng::seed_from_u64(seed),
        out: BytesMut::new(),
        version,
        flexible: api.is_flexible(version),
        tags,
    };
    writer.structure(api.layout);
    writer.out.freeze()
}

fn versions() -> impl Iterator<Item = (&'static Api, i16)> {
    TABLE
        .iter()
        .flat_map(|api| (api.decoded_from..=api.max).map(move |version| (api, version)))
}

#[test]
fn layouts_are_the_codecs() {
    for (api, version) in versions() {
        for seed in 0..60 {
            let at = format!("{:?} v{version} seed {seed}", api.key);
            let bytes = body(api, version, seed, true);
            assert_eq!(check(api, version, &bytes).expect(&at).len, bytes.len(), "{at}");
            let mut rest = bytes.clone();
            let request = RequestKind::decode(api.key, &mut rest, version).expect(&at);
            assert_eq!(rest.len(), 0, "{at}");
            let mut again = BytesMut::new();
            request.encode(&mut again, version).expect(&at);
            check(api, version, &again).expect(&at);
            // A zero directory or cluster id is the default, which the codec omits.
            if api.key != ApiKey::Fetch {
                assert_eq!(again.freeze(), bytes, "{at}");
            }
        }
    }
}

#[test]
fn every_cut_is_refused() {
    for (api, version) in versions() {
        let bytes = body(api, version, 7, true);
        for end in 0..bytes.len() {
            let cut = check(api, version, &bytes[..end]);
            assert!(cut.is_err(), "{:?} v{version} cut at {end} of {}", api.key, bytes.len());
        }
        let mut longer = bytes.to_vec();
        longer.push(0);
        assert_eq!(check(api, version, &longer).map(|c| c.len), Ok(bytes.len()));
    }
}

fn refusal(key: ApiKey, version: i16, body: &[u8]) -> String {
    check(Api::of(key as i16).unwrap(), version, body)
        .unwrap_err()
        .to_string()
}

/// The request that a handler gets. Panics if the codec refuses what the guard has passed.
fn decode(api: &Api, version: i16, bytes: &[u8]) -> Option<RequestKind> {
    let checked = check(api, version, bytes).ok()?;
    let mut body = checked.body(api, version, Bytes::copy_from_slice(bytes));
    assert!(body.len() <= checked.repaired_len.unwrap_or(checked.len));
    let request = RequestKind::decode(api.key, &mut body, version).unwrap();
    assert_eq!(body.len(), 0);
    Some(request)
}

/// The topic names in a Metadata request.
fn topics(version: i16, body: &[u8]) -> Option<Vec<String>> {
    let Some(RequestKind::Metadata(request)) = decode(Api::of(ApiKey::Metadata as i16).unwrap(), version, body) else {
        panic!("refused");
    };
    let names = request.topics?.into_iter().map(|topic| topic.name.unwrap().to_string());
    Some(names.collect())
}

#[test]
fn four_bytes_claim_no_memory() {
    let beyond = "topics reaches beyond the end of the frame";
    assert_eq!(refusal(ApiKey::Metadata, 1, &[0x7f, 0xff, 0xff, 0xff]), beyond);
    assert_eq!(refusal(ApiKey::Metadata, 9, &[0xff, 0xff, 0xff, 0xff, 0x07]), beyond);
}

#[test]
fn a_refusal_names_the_field() {
    assert_eq!(
        refusal(ApiKey::Metadata, 1, &[0, 0, 0, 1, 0xff, 0xff]),
        "topics.name is null, which this version does not allow"
    );
    assert_eq!(
        refusal(ApiKey::Metadata, 0, &[0xff; 4]),
        "topics is null, which this version does not allow"
    );
    assert_eq!(
        refusal(ApiKey::Metadata, 9, &[0xff; 6]),
        "topics has a varint of more than five bytes"
    );
}

#[test]
fn any_negative_length_means_null() {
    assert_eq!(topics(1, &[0xff; 4]), None);
    assert_eq!(topics(1, &[0x80, 0, 0, 0]), None);
    assert_eq!(topics(9, &[0xff, 0xff, 0xff, 0xff, 0x0f, 0, 0, 0, 0]), None);
}

#[test]
fn invalid_utf8_is_replaced_and_other_strings_stay() {
    let expected = ["good", "caf\u{fffd}", "caf\u{e9}"].map(String::from).to_vec();
    let body = b"\0\0\0\x03\0\x04good\0\x04caf\xe9\0\x05caf\xc3\xa9";
    assert_eq!(topics(1, body), Some(expected.clone()));
    let flexible = b"\x04\x05good\0\x05caf\xe9\0\x06caf\xc3\xa9\0\0\0\0\0";
    assert_eq!(topics(9, flexible), Some(expected));
}

#[test]
fn a_repaired_string_fits_its_field_and_never_equals_an_intact_part() {
    for text in [vec![0xe9; MAX_TEXT], [vec![b'a'; MAX_TEXT - 1], vec![0xe9]].concat()] {
        let body = [&[0, 0, 0, 1, 0x7f, 0xff], &text[..]].concat();
        let name = topics(1, &body).unwrap().remove(0);
        assert!(name.len() <= MAX_TEXT && name.ends_with('\u{fffd}'));
    }
}

#[test]
fn an_intact_body_is_not_copied() {
    let produce = Api::of(ApiKey::Produce as i16).unwrap();
    let sent = body(produce, 9, 1, true);
    let checked = check(produce, 9, &sent).unwrap();
    assert_eq!(checked.body(produce, 9, sent.clone()).as_ptr(), sent.as_ptr());
}

#[test]
fn a_frame_full_of_tiny_elements_is_refused() {
    let count = 20 << 20;
    let mut body = BytesMut::new();
    put_varint(&mut body, count + 1);
    body.resize(body.len() + count + 1, 1);
    let refusal = refusal(ApiKey::DeleteGroups, 2, &body);
    assert!(refusal.starts_with("groups_names would take more than"), "{refusal}");
}

#[test]
fn a_null_client_id_in_a_flexible_header() {
    let produce = Api::of(0).unwrap();
    let frame = [0, 0, 0, 9, 0, 0, 0, 1, 0xff, 0xff, 0, 42];
    assert_eq!(header_rest(produce, 9, &frame), Ok((None, 11)));
    let named = [0, 0, 0, 9, 0, 0, 0, 1, 0, 2, b'm', b'e', 1, 5, 1, 9, 42];
    assert_eq!(header_rest(produce, 9, &named), Ok((Some(10..12), 16)));
    assert_eq!(header_rest(produce, 8, &named), Ok((Some(10..12), 12)));
    let cut = header_rest(produce, 9, &named[..11]).unwrap_err();
    assert_eq!(cut.to_string(), "the header reaches beyond the end of the frame");
}

fn any_version() -> impl Strategy<Value = (&'static Api, i16)> {
    prop::sample::select(versions().collect::<Vec<_>>())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn what_passes_is_decoded_whole((api, version) in any_version(), bytes in prop::collection::vec(
        prop_oneof![4 => 0u8..4, 1 => any::<u8>()], 0..200))
    {
        decode(api, version, &bytes);
    }

    #[test]
    fn what_passes_with_one_changed_byte_is_decoded_whole(
        (api, version) in any_version(), seed: u64, at: prop::sample::Index, to: u8)
    {
        let mut bytes = body(api, version, seed, true).to_vec();
        if !bytes.is_empty() {
            let at = at.index(bytes.len());
            bytes[at] = to;
        }
        decode(api, version, &bytes);
    }
}
