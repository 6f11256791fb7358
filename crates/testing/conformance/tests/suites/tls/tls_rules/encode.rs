//! Makes chains of certificates from words, also those that no library would make.
//!
//! Each certificate is signed by the next one, and the last one by itself. The last one is trusted,
//! and the others are sent. The first one is valid for 127.0.0.1, and the others have `CA:TRUE`.
//!
//! | word | effect |
//! |---|---|
//! | `trusted`, `untrusted`, `sent`, `unsent` | where the certificate is |
//! | `signer=N`, `key-of=N` | signed by, or with the key of, the certificate at place `N` |
//! | `v1`, `v2`, `v4`, `serial=HEX` | version and serial number |
//! | `name=TEXT`, `cn=TAG:HEX` | the common name |
//! | `expired`, `future`, `from=TIME`, `until=TIME` | validity |
//! | `key=KIND`, `sig=KIND` | see [`Key::new`] and [`Key::sign`] |
//! | `bare` | without the address or `CA:TRUE` |
//! | all others | see [`extension`]; a `!` before the word makes it critical |

use base64::Engine as _;
use conformance::certs::Issued;
use rcgen::{KeyPair, PublicKeyData as _};
use rustls::SignatureScheme;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use std::net::IpAddr;
use std::sync::LazyLock;

/// What the owner of the first certificate sends, and the certificates to trust.
pub struct Chain {
    pub issued: Issued,
    pub trusted: String,
}

/// Makes a chain from the words of its certificates, separated by ` / `. `id` keeps its names apart
/// from those of other chains.
pub fn chain(id: usize, text: &str) -> Chain {
    let specs: Vec<_> = text.split(" / ").map(Words).collect();
    let own_keys: Vec<_> = specs.iter().map(|spec| Key::new(spec.get("key"))).collect();
    let key = |at: usize| &own_keys[specs[at].place("key-of").unwrap_or(at)];
    let subject = |at: usize| {
        let name = specs[at].get("name").map_or(at.to_string(), str::to_owned);
        let value = match specs[at].get("cn").and_then(|cn| cn.split_once(':')) {
            Some((tag, value)) => element(hex(tag)[0], &hex(value)),
            None => element(0x0c, format!("{id}-{name}").as_bytes()),
        };
        sequence([element(0x31, &sequence([oid("550403"), value]))])
    };
    let (mut sent, mut trusted) = (String::new(), String::new());
    let last = specs.len() - 1;
    for (at, spec) in specs.iter().enumerate() {
        let signer = spec.place("signer").unwrap_or(last.min(at + 1));
        let version = ["v1", "v2", "v3", "v4"].iter().position(|v| spec.has(v));
        let (from, until) = match (spec.has("expired"), spec.has("future")) {
            (true, _) => ("010101000000Z", "020101000000Z"),
            (_, true) => ("20900101000000Z", "20990101000000Z"),
            _ => ("010101000000Z", "20990101000000Z"),
        };
        let der = key(signer).sign(spec.get("sig"), |algorithm| {
            sequence([
                match version.unwrap_or(2) {
                    0 => Vec::new(),
                    number => element(0xa0, &element(2, &[number as u8])),
                },
                element(2, &hex(spec.get("serial").unwrap_or("01"))),
                algorithm,
                subject(signer),
                sequence([
                    time(spec.get("from").unwrap_or(from)),
                    time(spec.get("until").unwrap_or(until)),
                ]),
                subject(at),
                key(at).pair.subject_public_key_info(),
                extensions(spec, at == 0),
            ])
        });
        if at == 0 || spec.has("sent") || at < last && !spec.has("unsent") {
            sent += &pem(&der);
        }
        if spec.has("trusted") || at == last && !spec.has("untrusted") {
            trusted += &pem(&der);
        }
    }
    let issued = Issued {
        certificate: sent,
        key: key(0).pair.serialize_pem(),
    };
    Chain { issued, trusted }
}

struct Words<'a>(&'a str);

impl Words<'_> {
    fn has(&self, word: &str) -> bool {
        self.0.split(' ').any(|found| found == word)
    }

    /// Name, value and whether it is critical, of each word with a value.
    fn pairs(&self) -> impl Iterator<Item = (&str, &str, bool)> {
        let pairs = self.0.split(' ').filter_map(|word| word.split_once('='));
        pairs.map(|(name, value)| (name.trim_start_matches('!'), value, name.starts_with('!')))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.pairs().find(|pair| pair.0 == name).map(|pair| pair.1)
    }

    fn place(&self, name: &str) -> Option<usize> {
        self.get(name).map(|place| place.parse().expect("a place"))
    }
}

fn extensions(spec: &Words, is_leaf: bool) -> Vec<u8> {
    let mut words: Vec<_> = spec.pairs().collect();
    let usual = match is_leaf {
        true => ("san", "", false),
        false => ("ca", "true", true),
    };
    if !spec.has("bare") && spec.get(usual.0).is_none() {
        words.push(usual);
    }
    let mut all = Vec::new();
    for (name, value, is_critical) in words {
        let value = match name {
            "san" if is_leaf && !spec.has("bare") => &format!("ip:127.0.0.1,{value}"),
            _ => value,
        };
        if let Some((id, value)) = extension(spec, name, value) {
            let flag = if is_critical { "0101ff" } else { "" };
            all.push(sequence([oid(id), hex(flag), element(4, &value)]));
        }
    }
    match all.is_empty() {
        true => Vec::new(),
        false => element(0xa3, &sequence(all)),
    }
}

/// Identifier and value of the extension for a word. Lists are separated by commas.
fn extension<'a>(spec: &Words, name: &str, value: &'a str) -> Option<(&'a str, Vec<u8>)> {
    let items = value.split(',').filter(|item| !item.is_empty());
    let number = |tag, text: &str| element(tag, &[text.parse::<i8>().expect("a number") as u8]);
    let policy = |name: &str| match name {
        "any" => oid("551d2000"),
        _ => oid(&format!("2a030{name}")),
    };
    Some(match name {
        "ca" => {
            let fields = items.map(|item| match item {
                "true" => hex("0101ff"),
                "false" => Vec::new(),
                path_length => number(2, path_length),
            });
            ("551d13", sequence(fields))
        }
        "ku" => {
            let bits = match value {
                "sign" => "0780",
                "encipher" => "0520",
                "cert" => "0204",
                "crl" => "0102",
                "none" => "00",
                _ => panic!("no key usage: {value}"),
            };
            ("551d0f", element(3, &hex(bits)))
        }
        "eku" => {
            let purposes = items.map(|purpose| match purpose {
                "server" => "2b06010505070301",
                "client" => "2b06010505070302",
                "code" => "2b06010505070303",
                "any" => "551d2500",
                "gated" => "6086480186f8420401",
                "unknown" => "2a0304",
                _ => panic!("no purpose: {purpose}"),
            });
            ("551d25", sequence(purposes.map(oid)))
        }
        "san" => ("551d11", sequence(items.map(general_name))),
        // Each of these pairs of words shares an extension.
        "exclude" if spec.get("permit").is_some() => return None,
        "permit" | "exclude" => {
            let lists = [(0xa0, "permit"), (0xa1, "exclude")].map(|(tag, word)| {
                let names = spec.get(word)?.split(',');
                let subtrees = names.flat_map(|name| sequence([general_name(name)]));
                Some(element(tag, &subtrees.collect::<Vec<_>>()))
            });
            ("551d1e", sequence(lists.into_iter().flatten()))
        }
        "no-map" => return None,
        "explicit" => {
            let no_map = spec.get("no-map").map(|count| number(0x81, count));
            let fields = [number(0x80, value), no_map.unwrap_or_default()];
            ("551d24", sequence(fields))
        }
        "policies" => ("551d20", sequence(items.map(|p| sequence([policy(p)])))),
        "map" => ("551d21", sequence([sequence(value.split(':').map(policy))])),
        "no-any" => ("551d36", number(2, value)),
        "raw" => value.split_once(':').map(|(id, value)| (id, hex(value)))?,
        "signer" | "key-of" | "serial" | "name" | "cn" | "from" | "until" | "key" | "sig" => {
            return None;
        }
        _ => panic!("unknown word: {name}"),
    })
}

/// `dns:NAME`, `email:BOX`, `uri:URI`, `ip:ADDRESS`, `ip:ADDRESS/MASK` or `dir:`.
fn general_name(text: &str) -> Vec<u8> {
    let octets = |address: &str| match address.parse().expect("an address") {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    match text.split_once(':').expect("a kind") {
        ("email", name) => element(0x81, name.as_bytes()),
        ("dns", name) => element(0x82, name.as_bytes()),
        ("dir", _) => element(0xa4, &hex("300c310a3008060355040a0c0161")),
        ("uri", name) => element(0x86, name.as_bytes()),
        ("ip", name) => element(0x87, &name.split('/').flat_map(octets).collect::<Vec<_>>()),
        _ => panic!("no name: {text}"),
    }
}

struct Key {
    pair: KeyPair,
    scheme: SignatureScheme,
    /// Identifier and parameters of that scheme in a certificate.
    algorithm: &'static str,
}

impl Key {
    fn new(kind: Option<&str>) -> Key {
        use SignatureScheme as S;
        // An RSA key takes long to make, so all are the same.
        static RSA: LazyLock<String> = LazyLock::new(|| {
            let key = KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256);
            key.expect("a key").serialize_pem()
        });
        let new = KeyPair::generate_for;
        let (pair, scheme, algorithm) = match kind.unwrap_or("p256") {
            "p256" => (
                new(&rcgen::PKCS_ECDSA_P256_SHA256),
                S::ECDSA_NISTP256_SHA256,
                "06082a8648ce3d040302",
            ),
            "p384" => (
                new(&rcgen::PKCS_ECDSA_P384_SHA384),
                S::ECDSA_NISTP384_SHA384,
                "06082a8648ce3d040303",
            ),
            "p521" => (
                new(&rcgen::PKCS_ECDSA_P521_SHA512),
                S::ECDSA_NISTP521_SHA512,
                "06082a8648ce3d040304",
            ),
            "ed25519" => (new(&rcgen::PKCS_ED25519), S::ED25519, "06032b6570"),
            "rsa" => (
                KeyPair::from_pem(&RSA),
                S::RSA_PKCS1_SHA256,
                "06092a864886f70d01010b0500",
            ),
            kind => panic!("no kind of key: {kind}"),
        };
        Key {
            pair: pair.expect("a key"),
            scheme,
            algorithm,
        }
    }

    /// Signs what `body` makes from the algorithm's identifier. The library cannot sign with SHA-1 or
    /// MD5, so these signatures only have that name: the error's text shows why they are refused.
    fn sign(&self, kind: Option<&str>, body: impl Fn(Vec<u8>) -> Vec<u8>) -> Vec<u8> {
        let pkcs1 = |rest: &str| hex(&format!("06092a864886f70d0101{rest}"));
        let pss = |null: &str, salt: u8| {
            let hash = sequence([oid("608648016503040201"), hex(null)]);
            let parameters = sequence([
                element(0xa0, &hash),
                element(0xa1, &sequence([pkcs1("08"), hash])),
                element(0xa2, &element(2, &[salt])),
            ]);
            let algorithm = [pkcs1("0a"), parameters].concat();
            (SignatureScheme::RSA_PSS_SHA256, algorithm)
        };
        let (scheme, algorithm) = match kind {
            None | Some("forged" | "mixed") => (self.scheme, hex(self.algorithm)),
            Some("rsa-sha512") => (SignatureScheme::RSA_PKCS1_SHA512, pkcs1("0d0500")),
            Some("rsa-bare") => (self.scheme, pkcs1("0b")),
            Some("rsa-sha1") => (self.scheme, pkcs1("050500")),
            Some("rsa-md5") => (self.scheme, pkcs1("040500")),
            Some("ecdsa-null") => (self.scheme, hex("06082a8648ce3d0403020500")),
            Some("ecdsa-sha1") => (self.scheme, hex("06072a8648ce3d0401")),
            Some("pss") => pss("0500", 32),
            Some("pss-bare") => pss("", 32),
            Some("pss-salt") => pss("0500", 20),
            Some(kind) => panic!("no kind of signature: {kind}"),
        };
        let body = body(sequence([algorithm.clone()]));
        let (outer, signed) = match kind {
            Some("mixed") => (pkcs1("0b0500"), &body[..]),
            Some("forged") => (algorithm, &body[1..]),
            _ => (algorithm, &body[..]),
        };
        let key = self.pair.serialize_der().try_into().expect("PKCS #8");
        let signer = any_supported_type(&key).expect("a key");
        let signer = signer.choose_scheme(&[scheme]).expect("its scheme");
        let signature = [vec![0], signer.sign(signed).expect("a signature")].concat();
        sequence([body, sequence([outer]), element(3, &signature)])
    }
}

/// A time with two digits of the year, or with four.
fn time(text: &str) -> Vec<u8> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    element(if digits < 14 { 0x17 } else { 0x18 }, text.as_bytes())
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(content.len()).expect("a short element");
    let header = match length.to_be_bytes() {
        [0, short @ ..0x80] => vec![tag, short],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [&header, content].concat()
}

fn sequence(elements: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    element(0x30, &elements.into_iter().flatten().collect::<Vec<_>>())
}

fn oid(arcs: &str) -> Vec<u8> {
    element(6, &hex(arcs))
}

fn hex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal");
    (0..text.len()).step_by(2).map(byte).collect()
}

fn pem(der: &[u8]) -> String {
    let encode = |bytes| base64::engine::general_purpose::STANDARD.encode(bytes) + "\n";
    let lines: String = der.chunks(48).map(encode).collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}
