//! Files that schemas may import without a reference to them: Confluent's registry and clients have them built in.
//!
//! Most of `google/protobuf` come with the compiler. The others are here, reduced to what decoding needs.

use protox::file::{File, FileResolver};

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("known/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = files![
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

pub(super) struct Files;

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        match FILES.iter().find(|(known, _)| *known == name) {
            Some((_, text)) => File::from_source(name, text),
            // Features of code generators, which editions::lower removes.
            None if name.starts_with("google/protobuf/") && name.ends_with("_features.proto") => {
                File::from_source(name, "")
            }
            None => Err(protox::Error::file_not_found(name)),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn all_known_files_compile() {
        let imports: String = super::FILES
            .iter()
            .map(|(name, _)| format!("import {name:?};\n"))
            .collect();
        let text = format!("syntax = \"proto3\";\n{imports} message M {{ confluent.type.Decimal d = 1; }}");
        super::super::ProtobufSchema::parse(&text, std::iter::empty(), &|_| ()).unwrap();
    }
}
