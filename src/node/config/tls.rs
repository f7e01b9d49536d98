//! TLS flags, and the command that issues certificates.

use clap::Args;
use std::path::PathBuf;

/// TLS on the client ports.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "TLS")]
pub struct Tls {
    /// Use TLS on the client ports, with this certificate chain (PEM file). Reloaded when the file changes, and on
    /// SIGHUP.
    #[arg(long, value_name = "FILE", env = "TESSARIDB_TLS_CERT", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,

    /// Private key of the certificate (PEM file).
    #[arg(long, value_name = "FILE", env = "TESSARIDB_TLS_KEY", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,

    /// Also accept TLS 1.2 on the client ports, for clients that lack TLS 1.3.
    #[arg(long, env = "TESSARIDB_ALLOW_TLS12", requires = "tls_cert")]
    pub allow_tls12: bool,

    /// CAs (PEM file) whose certificates authenticate Kafka clients, as the user with the same SUBJECT. They must be
    /// unrelated to the members' CA. Reloaded like the certificate.
    #[arg(
        long,
        value_name = "FILE",
        env = "TESSARIDB_KAFKA_CLIENT_AUTHORITY",
        requires = "tls_cert"
    )]
    pub kafka_client_authority: Option<PathBuf>,

    /// Named Kafka listeners that do not use TLS. Their clients' passwords and records are not encrypted.
    #[arg(
        long,
        value_name = "NAME,..",
        env = "TESSARIDB_KAFKA_PLAINTEXT",
        value_delimiter = ','
    )]
    pub kafka_plaintext: Vec<String>,

    /// Refuse to start a node without TLS on its client ports.
    #[arg(long, env = "TESSARIDB_REQUIRE_CLIENT_TLS")]
    pub require_client_tls: bool,
}

/// Create a certificate authority (CA) in DIR, and certificates for nodes.
///
/// Writes ca.pem and ca.key if they are missing, and NAME.pem and NAME.key for each node. Node certificates are valid
/// for NAME, localhost, 127.0.0.1 and ::1. Existing ones are replaced only with --renew. Clients and nodes need ca.pem
/// to trust them. Keep ca.key away from nodes.
#[derive(Clone, Debug, Args)]
pub struct Certs {
    /// Directory for the CA and the certificates. Created if it is missing.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,

    /// Host names or IP addresses by which clients and other nodes reach the nodes.
    #[arg(long = "node", value_name = "NAME", num_args = 1.., required = true)]
    pub nodes: Vec<String>,

    /// Additional names (SANs) in each certificate, such as that of a load balancer. A name may begin with "*.".
    #[arg(long, value_name = "NAME", num_args = 1..)]
    pub also: Vec<String>,

    /// Replace existing keys and certificates of nodes. The CA is kept.
    #[arg(long)]
    pub renew: bool,
}
