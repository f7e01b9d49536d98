//! Reads a Java client's `.properties` file, and translates it to librdkafka's properties.

mod registry;
mod syntax;
mod untranslated;

use super::{ConfigError, RegistryConfig, invalid};
use std::collections::BTreeMap;
use std::path::Path;
use terminal::shell_word;
use untranslated::{Treatment, treatment};

/// Properties that librdkafka knows by another name.
const RENAMED: [(&str, &str); 8] = [
    ("fetch.max.wait.ms", "fetch.wait.max.ms"),
    ("max.request.size", "message.max.bytes"),
    ("sasl.mechanisms", "sasl.mechanism"),
    (
        "sasl.oauthbearer.client.credentials.client.id",
        "sasl.oauthbearer.client.id",
    ),
    (
        "sasl.oauthbearer.client.credentials.client.secret",
        "sasl.oauthbearer.client.secret",
    ),
    ("ssl.keystore.certificate.chain", "ssl.certificate.pem"),
    ("ssl.keystore.key", "ssl.key.pem"),
    ("ssl.truststore.certificates", "ssl.ca.pem"),
];

/// Java skips the check of the broker's name if this property is empty.
const ENDPOINT_IDENTIFICATION: &str = "ssl.endpoint.identification.algorithm";

/// The first bytes of a keystore in Java's own format.
const JKS_MAGIC: &[u8] = &[0xfe, 0xed, 0xfe, 0xed];

/// The content of a `.properties` file.
pub(super) struct JavaProperties {
    /// By librdkafka's names. A name without a translation is kept, so that librdkafka checks it.
    pub values: BTreeMap<String, String>,
    /// The Schema Registry that the file names, or why the connector can't use it.
    pub registry: Option<Result<RegistryConfig, String>>,
}

impl JavaProperties {
    /// Reads the file. `is_overridden` says whether `[kafka]` has a property whose name has the given prefix.
    pub fn read(path: &Path, is_overridden: impl Fn(&str) -> bool) -> Result<Self, ConfigError> {
        let bytes = std::fs::read(path).map_err(|e| invalid(format!("cannot read {}: {e}", path.display())))?;
        // Java reads Latin-1, but most editors write UTF-8.
        let text = String::from_utf8(bytes).unwrap_or_else(|e| e.into_bytes().into_iter().map(char::from).collect());
        Self::parse(&text, is_overridden).map_err(|why| invalid(format!("{}: {why}", path.display())))
    }

    fn parse(text: &str, is_overridden: impl Fn(&str) -> bool) -> Result<Self, String> {
        let mut file = Self {
            values: syntax::properties(text)?,
            registry: None,
        };
        for (java, native) in RENAMED {
            if let Some(value) = file.values.remove(java) {
                let is_joined_pem = native.ends_with(".pem") && !value.contains('\n');
                file.set(native, if is_joined_pem { with_line_breaks(&value) } else { value });
            }
        }
        for (name, value) in std::mem::take(&mut file.values) {
            match treatment(&name, &value) {
                // Java takes an empty value for none.
                _ if value.is_empty() && name != ENDPOINT_IDENTIFICATION => {}
                Some(Treatment::LeftOut(why)) => tracing::warn!("the property {name} is left out: {why}"),
                Some(Treatment::Refused(remedy)) => return Err(format!("{name}: {remedy}")),
                None if name == "group.protocol" => file.set(&name, value.to_lowercase()),
                None => file.set(&name, value),
            }
        }
        file.translate_login()?;
        file.translate_truststore(is_overridden("ssl.ca."))?;
        file.translate_keystore(is_overridden("ssl.certificate.") || is_overridden("ssl.keystore.location"))?;
        if let Some(algorithm) = file.values.get_mut(ENDPOINT_IDENTIFICATION)
            && algorithm.is_empty()
        {
            *algorithm = "none".into();
        }
        file.registry = registry::take(&mut file.values);
        Ok(file)
    }

    fn set(&mut self, name: &str, value: impl Into<String>) {
        self.values.insert(name.to_owned(), value.into());
    }

    fn translate_login(&mut self) -> Result<(), String> {
        const HANDLERS: [&str; 5] = [
            "DefaultJwtRetriever",
            "ClientCredentialsJwtRetriever",
            "OAuthBearerLoginCallbackHandler",
            "IAMOAuthBearerLoginCallbackHandler",
            "IAMClientCallbackHandler",
        ];
        let uses_oauth = self
            .values
            .get("sasl.mechanism")
            .is_some_and(|name| name == "OAUTHBEARER");
        if uses_oauth && self.values.contains_key("sasl.oauthbearer.token.endpoint.url") {
            self.set("sasl.oauthbearer.method", "oidc");
        }
        for name in [
            "sasl.oauthbearer.jwt.retriever.class",
            "sasl.login.callback.handler.class",
            "sasl.client.callback.handler.class",
        ] {
            match self.values.remove(name).as_deref().map(simple_name) {
                Some(class) if !HANDLERS.contains(&class) => {
                    return Err(format!(
                        "{name}: the connector can't run {class}. See docs/connect/hosted.md"
                    ));
                }
                Some(class) if class.starts_with("IAM") => self.use_iam(),
                Some(class) if class.ends_with("JwtRetriever") => {}
                Some(_) => self.set("sasl.oauthbearer.method", "oidc"),
                None => {}
            }
        }
        let Some(text) = self.values.remove("sasl.jaas.config") else {
            return Ok(());
        };
        let form = "sasl.jaas.config: write CLASS required username=\"..\" password=\"..\";";
        let (class, options) = syntax::login_module(&text).ok_or(form)?;
        match simple_name(&class) {
            "PlainLoginModule" | "ScramLoginModule" | "OAuthBearerLoginModule" => {}
            "IAMLoginModule" => self.use_iam(),
            _ => return Err("sasl.jaas.config: use the login module of PLAIN, SCRAM, OAUTHBEARER or IAM".into()),
        }
        let mut extensions = Vec::new();
        for (name, value) in options {
            match name.as_str() {
                "username" | "password" => self.set(&format!("sasl.{name}"), value),
                "clientId" => self.set("sasl.oauthbearer.client.id", value),
                "clientSecret" => self.set("sasl.oauthbearer.client.secret", value),
                "scope" => self.set("sasl.oauthbearer.scope", value),
                // Only Kerberos reads this option, but many examples have it.
                "serviceName" => {}
                _ => match name.strip_prefix("extension_") {
                    Some(extension) => extensions.push(format!("{extension}={value}")),
                    None => {
                        return Err(format!(
                            "sasl.jaas.config: the option {name} is not supported: remove it"
                        ));
                    }
                },
            }
        }
        if !extensions.is_empty() {
            self.set("sasl.oauthbearer.extensions", extensions.join(","));
        }
        Ok(())
    }

    /// Amazon's Java library takes the region from a broker's name, as in `b-1.orders.kafka.REGION.amazonaws.com`.
    fn use_iam(&mut self) {
        self.set("sasl.mechanism", "OAUTHBEARER");
        self.set("sasl.oauthbearer.method", "aws-msk-iam");
        if let Some(servers) = self.values.get("bootstrap.servers")
            && let Some((host, _)) = servers.split_once(".amazonaws.com")
        {
            let region = simple_name(host).to_owned();
            self.set("sasl.oauthbearer.aws.region", region);
        }
    }

    fn translate_truststore(&mut self, is_overridden: bool) -> Result<(), String> {
        self.values.remove("ssl.truststore.password");
        let kind = self.values.remove("ssl.truststore.type");
        match (self.values.remove("ssl.truststore.location"), kind.as_deref()) {
            _ if is_overridden => self.values.retain(|name, _| !name.starts_with("ssl.ca.")),
            (None, _) => {}
            (Some(file), Some("PEM")) => self.set("ssl.ca.location", file),
            (Some(file), _) => {
                return Err(truststore_error(
                    "",
                    &file,
                    "set ssl.ca.location = \"ca.pem\" in [kafka]",
                ));
            }
        }
        Ok(())
    }

    /// librdkafka reads a PKCS #12 keystore by the same properties as Java.
    fn translate_keystore(&mut self, is_overridden: bool) -> Result<(), String> {
        let kind = self.values.remove("ssl.keystore.type");
        let Some(file) = self.values.remove("ssl.keystore.location").filter(|_| !is_overridden) else {
            return Ok(());
        };
        if kind.as_deref() == Some("PEM") {
            self.set("ssl.certificate.location", &file);
            self.set("ssl.key.location", file);
        } else if std::fs::read(&file).is_ok_and(|bytes| bytes.starts_with(JKS_MAGIC)) {
            return Err(format!(
                "ssl.keystore.location: the connector can't read JKS. Run `keytool -importkeystore -srckeystore {} \
                 -destkeystore client.p12 -deststoretype PKCS12`, and name that file instead",
                shell_word(&file)
            ));
        } else {
            self.set("ssl.keystore.location", file);
        }
        Ok(())
    }
}

/// The error for a truststore that is not PEM. `prefix` is that of its property, and `next` says where to name the PEM.
fn truststore_error(prefix: &str, file: &str, next: &str) -> String {
    format!(
        "{prefix}ssl.truststore.location: the connector reads only PEM. Run `keytool -list -rfc -keystore {} > \
         ca.pem`, and {next}",
        shell_word(file)
    )
}

/// Restores the line breaks of PEM. A value that is continued over several lines loses them, and OpenSSL needs them.
fn with_line_breaks(pem: &str) -> String {
    const LINE_CHARS: usize = 64;
    let mut lines = Vec::new();
    for part in pem.split("-----") {
        if part.starts_with("BEGIN ") || part.starts_with("END ") {
            lines.push(format!("-----{part}-----\n"));
        } else {
            let base64 = Vec::from_iter(part.chars().filter(|char| !char.is_whitespace()));
            lines.extend(base64.chunks(LINE_CHARS).map(|line| String::from_iter(line) + "\n"));
        }
    }
    lines.concat()
}

/// The part after the last dot.
fn simple_name(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(_, last)| last)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(text: &str) -> Result<String, String> {
        let values = JavaProperties::parse(text, |_| false)?.values;
        Ok(
            Vec::from_iter(values.iter().map(|(name, value)| format!("{name}={value}")))
                .join(" ")
                .replace("sasl.oauthbearer", ""),
        )
    }

    #[test]
    fn oauth_and_iam_need_no_java_class() {
        let oauth = "sasl.login.callback.handler.class=a.OAuthBearerLoginCallbackHandler
            sasl.jaas.config=a.OAuthBearerLoginModule required clientId='i' clientSecret='s' extension_pool='p';";
        assert_eq!(
            translated(oauth).unwrap(),
            ".client.id=i .client.secret=s .extensions=pool=p .method=oidc"
        );
        let iam = "bootstrap.servers=b-1.kafka.eu-west-1.amazonaws.com:9098
            sasl.mechanism=AWS_MSK_IAM
            sasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required;";
        assert!(
            translated(iam)
                .unwrap()
                .ends_with("=OAUTHBEARER .aws.region=eu-west-1 .method=aws-msk-iam")
        );
    }

    #[test]
    fn the_registry_may_have_several_urls_with_credentials() {
        let text =
            "schema.registry.url=https://ada:p%40ss@one:8081, https://ada:p%40ss@two/sr\nauto.register.schemas=no";
        let file = JavaProperties::parse(text, |_| false).unwrap();
        let registry = file.registry.unwrap().unwrap();
        assert_eq!(registry.url, "https://one:8081/,https://two/sr");
        assert_eq!(registry.auth.unwrap().read().unwrap(), "ada:p@ss");
        assert!(file.values.is_empty());
    }

    #[test]
    fn continued_lines_of_pem_get_their_line_breaks_back() {
        let body = "A".repeat(64);
        let pem = format!("-----BEGIN CERTIFICATE-----\n{body}\nQQ==\n-----END CERTIFICATE-----\n").repeat(2);
        for continuation in [" \\\n", "\\\n"] {
            let value = pem.trim().replace('\n', continuation);
            let text = format!("ssl.truststore.certificates={value}");
            assert_eq!(translated(&text).unwrap(), format!("ssl.ca.pem={pem}"));
        }
    }

    #[test]
    fn no_security_setting_is_dropped_and_no_secret_is_quoted() {
        for text in [
            "ssl.truststore.location=trust.jks\nssl.truststore.password=hunter2",
            "ssl.keystore.password=${file:/secrets:hunter2}",
            "sasl.oauthbearer.assertion.file=hunter2",
            "sasl.jaas.config=a.Krb5LoginModule required password='hunter2';",
            "sasl.jaas.config=a.ScramLoginModule required tokenauth='hunter2';",
            "sasl.jaas.config=a.PlainLoginModule required password='hunter2",
        ] {
            assert!(!translated(text).unwrap_err().contains("hunter2"), "{text}");
        }
    }
}
