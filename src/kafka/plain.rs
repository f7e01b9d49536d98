//! SASL PLAIN (RFC 4616): one token, `[authzid] NUL authcid NUL passwd`, all UTF-8.

/// A name and a password, as sent. `Debug` omits the password.
#[derive(PartialEq, Eq, derive_more::Debug)]
pub(super) struct Plain<'t> {
    pub name: &'t str,
    #[debug(skip)]
    pub password: &'t [u8],
}

const FORM: &str = "invalid SASL PLAIN token: it must be [authorization id] NUL name NUL password, in UTF-8";
const NO_NAME: &str = "no user name is given";
const NO_PASSWORD: &str = "no password is given";
const OTHER_IDENTITY: &str = "the authorization id must be empty or the user name";

/// Parses a token, or returns the message for the client. The authorization id must be empty or the user name, as no
/// user may act for another.
pub(super) fn parse(token: &[u8]) -> Result<Plain<'_>, &'static str> {
    let mut parts = token.split(|byte| *byte == 0);
    let (Some(authzid), Some(name), Some(password), None) = (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(FORM);
    };
    let text = |part| std::str::from_utf8(part).map_err(|_| FORM);
    let authzid = text(authzid)?;
    let name = text(name)?;
    text(password)?;
    if name.is_empty() {
        return Err(NO_NAME);
    }
    if password.is_empty() {
        return Err(NO_PASSWORD);
    }
    if !authzid.is_empty() && authzid != name {
        return Err(OTHER_IDENTITY);
    }
    Ok(Plain { name, password })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_token_has_a_name_and_a_password() {
        let plain = Plain {
            name: "billing",
            password: b"s3cret",
        };
        assert_eq!(parse(b"\0billing\0s3cret"), Ok(plain));
        assert_eq!(parse(b"billing\0billing\0s3cret").map(|p| p.name), Ok("billing"));
        assert_eq!(parse("\0ä\0ö".as_bytes()).map(|p| p.password), Ok("ö".as_bytes()));
        for (token, why) in [
            (&b""[..], FORM),
            (b"billing", FORM),
            (b"billing\0s3cret", FORM),
            (b"\0billing\0s3cret\0", FORM),
            (b"\0bill\xffing\0s3cret", FORM),
            (b"\0billing\0s3cr\xffet", FORM),
            (b"\xff\0billing\0s3cret", FORM),
            (b"\0\0s3cret", NO_NAME),
            (b"\0billing\0", NO_PASSWORD),
            (b"admin\0billing\0s3cret", OTHER_IDENTITY),
        ] {
            assert_eq!(parse(token), Err(why), "{token:?}");
        }
    }

    #[test]
    fn debug_keeps_the_password() {
        let debug = format!("{:?}", parse(b"\0billing\0s3cret"));
        assert!(debug.contains("billing") && !debug.contains("s3cret"), "{debug}");
    }

    proptest! {
        #[test]
        fn what_is_taken_is_what_was_sent(token in proptest::collection::vec(prop_oneof![Just(0u8), any::<u8>()],
            0..40)) {
            if let Ok(plain) = parse(&token) {
                let tail = [b"\0", plain.name.as_bytes(), b"\0", plain.password].concat();
                prop_assert!(token.ends_with(&tail));
                let as_whom = &token[..token.len() - tail.len()];
                prop_assert!(as_whom.is_empty() || as_whom == plain.name.as_bytes());
            }
        }
    }
}
