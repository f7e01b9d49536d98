//! Scripts and literals. The printed form of a parsed statement parses to the same statement, and a request allocates
//! little more than it has reserved.

mod request;

use harness::allocation;
use ql::{Parameters, parse, parse_bytes, parse_literal};

pub(crate) fn run(data: &[u8]) {
    let peak = allocation::peak(|| round_trip(data));
    assert!(
        peak <= (1 << 20) + 1024 * data.len(),
        "{peak} bytes of heap to parse and print"
    );
    request::run(data);
}

fn round_trip(data: &[u8]) {
    let parameters = Parameters::new();
    if let Ok(statements) = parse_bytes(data, &parameters) {
        let printed: String = statements
            .iter()
            .map(|located| format!("{};\n", located.statement))
            .collect();
        let again = parse(&printed, &parameters).unwrap_or_else(|error| panic!("{error} in {printed:?}"));
        assert_eq!(statements.len(), again.len());
        for (first, second) in statements.iter().zip(&again) {
            assert_eq!(first.statement.to_string(), second.statement.to_string());
            // Printed statements mask passwords.
            assert!(
                first.statement == second.statement || printed.contains("'********'"),
                "{printed:?}"
            );
        }
    }
    if let Ok(text) = std::str::from_utf8(data)
        && let Ok(value) = parse_literal(text)
    {
        let printed = value.to_string();
        assert_eq!(parse_literal(&printed).as_ref(), Ok(&value), "{printed:?}");
    }
}
