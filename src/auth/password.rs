//! Argon2id password hashing.

use argon2::{Algorithm, Argon2, Params, PasswordHash as Phc, PasswordHasher, Version};
use cluster::catalog::{Guess, PasswordHash};

/// Maximum length of a password in bytes.
pub const MAX_PASSWORD: usize = 4096;
/// The memory cost of a new hash, in KiB. This value, `PASSES` and `PARALLELISM` follow OWASP's first recommendation
/// for Argon2id.
const MEMORY_KIB: u32 = 19_456;
const PASSES: u32 = 2;
const PARALLELISM: u32 = 1;
const DEFAULT_COST: Cost = (MEMORY_KIB, PASSES, PARALLELISM);
/// Maximum memory cost, in KiB, of an imported password hash. Each check of a password takes as much memory as its hash
/// specifies, and a time that grows with that memory times the number of passes.
const MAX_MEMORY_KIB: u32 = 65_536;
const MAX_PASSES: u32 = 8;
const MAX_PARALLELISM: u32 = 8;
const MAX_WORK_KIB: u32 = 262_144;
/// Maximum length in bytes of a password hash in the PHC string format (`$argon2id$..`).
const MAX_PHC_BYTES: usize = 256;

/// A password hash was not accepted. The error does not contain the hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid password hash: it must be argon2id in PHC form, version 19, m from {MEMORY_KIB} to {MAX_MEMORY_KIB}, \
     t from {PASSES} to {MAX_PASSES}, p up to {MAX_PARALLELISM}, m times t at most {MAX_WORK_KIB}, a salt of 8 bytes \
     or more and 16 to 64 bytes of hash"
)]
pub struct InvalidHash;

/// Why a password was not hashed. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashError {
    /// The queue for password checks is full.
    #[error("too many passwords are being checked; try again")]
    Busy,
    /// The password is longer than [`MAX_PASSWORD`].
    #[error("a password may have at most {MAX_PASSWORD} bytes")]
    TooLong,
    /// The password contains NUL, which is the separator in SASL PLAIN (RFC 4616).
    #[error("a password can't have a NUL character: no Kafka client could authenticate with it")]
    Nul,
    /// The hash function failed.
    #[error("the password cannot be hashed")]
    Failed,
}

/// Parses an Argon2id hash in PHC form and checks that its cost is within the limits.
pub fn parse_hash(phc: &str) -> Result<PasswordHash, InvalidHash> {
    parsed(phc)?;
    Ok(PasswordHash::new(phc))
}

fn parsed(phc: &str) -> Result<(Phc, Params), InvalidHash> {
    if phc.len() > MAX_PHC_BYTES {
        return Err(InvalidHash);
    }
    let hash = Phc::new(phc).map_err(|_| InvalidHash)?;
    let params = Params::try_from(&hash).map_err(|_| InvalidHash)?;
    let is_valid = hash.algorithm == Algorithm::Argon2id.ident()
        && hash.version == Some(Version::V0x13.into())
        && (MEMORY_KIB..=MAX_MEMORY_KIB).contains(&params.m_cost())
        && (PASSES..=MAX_PASSES).contains(&params.t_cost())
        && (PARALLELISM..=MAX_PARALLELISM).contains(&params.p_cost())
        && params.m_cost().saturating_mul(params.t_cost()) <= MAX_WORK_KIB
        && params.keyid().is_empty()
        && params.data().is_empty()
        && hash.salt.is_some_and(|salt| salt.len() >= 8)
        && hash.hash.is_some_and(|output| (16..=64).contains(&output.len()));
    if !is_valid {
        return Err(InvalidHash);
    }
    Ok((hash, params))
}

pub(super) fn hash(password: &[u8]) -> Option<PasswordHash> {
    let salt = rand::random::<[u8; 16]>();
    let hash = argon2(DEFAULT_COST)?.hash_password_with_salt(password, &salt).ok()?;
    Some(PasswordHash::new(hash.to_string()))
}

/// Cost of verifying a hash: memory in KiB, passes, parallelism.
pub(super) type Cost = (u32, u32, u32);

/// The Argon2 cost parameters of `hash` (memory, passes, parallelism), or the defaults if there is no valid hash.
pub(super) fn cost(hash: Option<&PasswordHash>) -> Cost {
    let parsed = hash.and_then(|hash| parsed(hash.expose()).ok());
    parsed.map_or(DEFAULT_COST, |(_, params)| {
        (params.m_cost(), params.t_cost(), params.p_cost())
    })
}

fn argon2((memory, passes, parallelism): Cost) -> Option<Argon2<'static>> {
    let params = Params::new(memory, passes, parallelism, None).ok()?;
    Some(Argon2::new(Algorithm::Argon2id, Version::V0x13, params))
}

/// Computes a dummy hash, which takes as long as verifying a hash of this cost. Returns a fingerprint that
/// distinguishes this password from other wrong passwords for `name`.
pub(super) fn dummy_hash(cost: Cost, name: &str, password: &[u8]) -> Guess {
    let salt = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
    let mut output = [0; 32];
    // `cost` comes from a hash that was parsed successfully, so neither creating the hasher nor hashing can fail.
    let _ = argon2(cost).map(|argon2| argon2.hash_password_into(password, salt.as_ref(), &mut output));
    guess(&output)
}

/// Checks a password. If it is wrong, returns a fingerprint that distinguishes it from other wrong passwords.
pub(super) fn verify(hash: &PasswordHash, password: &[u8]) -> Result<(), Guess> {
    let outputs = parsed(hash.expose()).ok().and_then(|(stored, params)| {
        let given = Argon2::from(params).hash_password_with_salt(password, &stored.salt?);
        stored.hash.zip(given.ok()?.hash)
    });
    match outputs {
        // `==` compares these two hashes in constant time.
        Some((stored, given)) if stored == given => Ok(()),
        Some((_, given)) => Err(guess(given.as_bytes())),
        None => Err(Guess(0)),
    }
}

/// The fingerprint of a wrong password: the first 32 bits of its hash, `output`. The hash has at least 16 bytes.
fn guess(output: &[u8]) -> Guess {
    Guess(u32::from_be_bytes(std::array::from_fn(|at| output[at])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_made_here_is_accepted_and_holds_for_its_password_only() {
        let made = hash(b"correct horse").unwrap();
        assert!(made.expose().starts_with("$argon2id$v=19$m=19456,t=2,p=1$"));
        assert_eq!(parse_hash(made.expose()), Ok(made.clone()));
        assert!(verify(&made, b"correct horse").is_ok());
        assert!(verify(&made, b"correct horsf").is_err());
        assert!(verify(&made, b"").is_err());
        assert_ne!(made, hash(b"correct horse").unwrap(), "another salt");
    }

    /// Output of the reference implementation: `echo -n password | argon2 somesalt -id -t 2 -k 65536 -p 1`.
    #[test]
    fn a_hash_of_the_reference_implementation_is_verified() {
        let phc = "$argon2id$v=19$m=65536,t=2,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc";
        let given = parse_hash(phc).unwrap();
        assert!(verify(&given, b"password").is_ok());
        assert!(verify(&given, b"passwore").is_err());
    }

    #[test]
    fn hashes_of_other_kinds_or_unbounded_cost_are_refused() {
        let hash = "c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc";
        assert!(parse_hash(&format!("$argon2id$v=19$m=19456,t=2,p=1${hash}")).is_ok());
        for head in [
            "$argon2id$v=19$m=4294967295,t=2,p=1$",
            "$argon2id$v=19$m=65537,t=2,p=1$",
            "$argon2id$v=19$m=19455,t=2,p=1$",
            "$argon2id$v=19$m=19456,t=1,p=1$",
            "$argon2id$v=19$m=19456,t=9,p=1$",
            "$argon2id$v=19$m=65536,t=5,p=1$",
            "$argon2id$v=19$m=19456,t=4294967295,p=1$",
            "$argon2id$v=19$m=19456,t=2,p=9$",
            "$argon2id$v=16$m=19456,t=2,p=1$",
            "$argon2id$m=19456,t=2,p=1$",
            "$argon2i$v=19$m=19456,t=2,p=1$",
            "$scrypt$v=19$m=19456,t=2,p=1$",
            "",
        ] {
            assert_eq!(parse_hash(&format!("{head}{hash}")), Err(InvalidHash), "{head}");
        }
        for phc in [
            "",
            "$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHQ",
            "$argon2id$v=19$m=19456,t=2,p=1$c29t$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc",
            "$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHQ$CTFhFdXPJO0",
            &format!("$argon2id$v=19$m=19456,t=2,p=1${hash}{}", "A".repeat(300)),
        ] {
            assert_eq!(parse_hash(phc), Err(InvalidHash), "{phc}");
        }
    }
}
