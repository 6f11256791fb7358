//! Reads the value of a key, as each writer has it. `docs/reference/services-reference.md` has the table of them.
//!
//! Names of fields match in any case, as in Go. Sources: etcd `client/v3/naming/endpoints`; CoreDNS
//! `plugin/etcd/msg/service.go`; the etcd registries of Kratos, Kitex, go-micro and go-zero.

use std::collections::BTreeMap;
use std::sync::Arc;

use hosts::{HostId, METADATA_NAME};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::names::{Address, Host, quoted};

/// Larger values are left out.
pub(crate) const VALUE_BYTES_MAX: usize = 16 << 10;
/// go-micro's values also have the schema of each method, which is skipped.
const GO_MICRO_BYTES_MAX: usize = 256 << 10;

/// One instance of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Instance {
    pub address: Address,
    pub tags: Vec<String>,
    pub weight: u16,
    pub priority: u16,
    /// Sorted by name.
    pub metadata: Vec<(String, String)>,
    /// The port for those who ask by a tag. Kratos has one for each protocol.
    pub ports: Vec<(String, u16)>,
    /// The reason why its health check fails.
    pub failing: Option<String>,
    /// The reason why an operator has drained it, which may be empty.
    pub drained: Option<Arc<str>>,
    /// Whether its registrar reads drain markers.
    pub is_drainable: bool,
    /// Whether its registrar runs a health check.
    pub is_checked: bool,
    /// The host of its registrar.
    pub host: Option<Box<HostId>>,
}

impl Instance {
    pub(crate) fn at(address: Address) -> Instance {
        Instance {
            address,
            tags: Vec::new(),
            weight: 1,
            priority: 1,
            metadata: Vec::new(),
            ports: Vec::new(),
            failing: None,
            drained: None,
            is_drainable: false,
            is_checked: false,
            host: None,
        }
    }

    pub(crate) fn parse(value: &[u8]) -> Result<Instance, String> {
        Instance::parse_flat(value)
            .or_else(|why| Instance::parse_flat(flatten_go_micro(value).ok_or(why)?.as_bytes()))
    }

    fn parse_flat(value: &[u8]) -> Result<Instance, String> {
        let text = text_of(value)?;
        if !text.starts_with(['{', '"']) {
            return Address::parse(text).map(Instance::at);
        }
        match json_of(text)? {
            Value::Object(fields) => Instance::of_fields(Fields(&fields)),
            other => Address::parse(other.as_str().unwrap_or_default()).map(Instance::at),
        }
    }

    fn of_fields(fields: Fields<'_>) -> Result<Instance, String> {
        let failing = fields.object("failing");
        let mut instance = Instance::at(address_in(failing.unwrap_or(fields))?);
        if let Some(failing) = failing {
            instance.failing = Some(failing.text("reason")?.to_owned());
            if let Some(drained) = fields.object("drained") {
                instance.drained = Some(drained.text("reason")?.into());
                instance.failing = drained.get("failing").map(shown);
            }
        }
        instance.is_drainable = fields.get("drainable").is_some_and(|flag| flag == true);
        instance.is_checked = fields.get("checked").is_some_and(|checked| checked == true);
        // etcd's naming has room for these only in its metadata.
        let inner = fields.object("metadata").or(fields.object("meta"));
        let find = |name| fields.get(name).or_else(|| inner?.get(name));
        let number = |name| Some(find(name).and_then(number_of)?.clamp(0, 0xffff) as u16);
        instance.weight = number("weight").unwrap_or(1);
        instance.priority = number("priority").unwrap_or(1);
        let mut metadata = BTreeMap::new();
        match find("tags") {
            Some(Value::Array(tags)) => instance.tags.extend(tags.iter().map(shown)),
            Some(Value::String(tags)) => {
                let tags = tags.split(',').map(str::trim).filter(|tag| !tag.is_empty());
                instance.tags.extend(tags.map(str::to_owned));
            }
            Some(Value::Object(tags)) => {
                for (name, value) in tags {
                    instance.tags.push(format!("{name}={}", shown(value)));
                    metadata.insert(name.clone(), shown(value));
                }
            }
            _ => {}
        }
        for name in ["meta", "metadata", "version", "text"] {
            match fields.get(name) {
                Some(Value::Object(pairs)) if name.starts_with("meta") => {
                    let pairs = pairs
                        .iter()
                        .map(|(name, value)| (name.clone(), shown(value)));
                    metadata.extend(pairs);
                }
                Some(value) if value != "" => _ = metadata.insert(name.to_owned(), shown(value)),
                _ => {}
            }
        }
        let host = metadata.remove(METADATA_NAME);
        instance.host = host.and_then(|host| Some(HostId::parse(&host)?.into()));
        instance.metadata = metadata.into_iter().collect();
        instance.add_protocols(fields);
        Ok(instance)
    }

    /// Makes the scheme of each endpoint on this host a tag with a port of its own.
    fn add_protocols(&mut self, fields: Fields<'_>) {
        for endpoint in fields.endpoints() {
            if let Some((scheme, _)) = endpoint.split_once("://")
                && let Ok(Address {
                    host,
                    port: Some(port),
                }) = Address::parse(endpoint)
                && host == self.address.host
            {
                self.tags.push(scheme.to_owned());
                self.ports.push((scheme.to_owned(), port));
            }
        }
    }

    /// The value that `service register` stores. A failing instance has no `Addr`, so that etcd's
    /// gRPC resolver drops its address. It never has `Metadata`: that resolver copies the field into
    /// an address that grpc-go compares with `==`, which panics on an object.
    pub(crate) fn to_value(&self) -> String {
        let address = self.address.to_string();
        // Without `Failing`, the value would be a drain marker, and would lose its address.
        let drained = self.drained.as_ref().map(|_| "drained");
        let mut value = match drained.or(self.failing.as_deref()) {
            None => json!({ "Addr": address }),
            Some(reason) => json!({ "Failing": { "Addr": address, "Reason": reason } }),
        };
        if let Some(reason) = self.drained.as_deref() {
            value["Drained"]["Reason"] = json!(reason);
            if let Some(failure) = &self.failing {
                value["Drained"]["Failing"] = json!(failure);
            }
        }
        if self.is_drainable {
            value["Drainable"] = json!(true);
        }

        if !self.tags.is_empty() {
            value["Tags"] = json!(self.tags);
        }
        if self.is_checked {
            value["Checked"] = json!(true);
        }
        value["Weight"] = json!(self.weight);
        for (name, text) in &self.metadata {
            value["Meta"][name] = json!(text);
        }
        if let Some(host) = &self.host {
            value["Meta"][METADATA_NAME] = json!(host.to_string());
        }
        value.to_string()
    }

    /// Estimate of its memory. Many short tags take far more than their text.
    pub(crate) fn heap_bytes(&self) -> usize {
        let pairs = self.metadata.iter().flat_map(|(name, value)| [name, value]);
        let texts = (self.tags.iter().chain(pairs).chain(&self.failing))
            .chain(self.ports.iter().map(|(tag, _)| tag));
        let host = self.host.as_ref().map_or(0, |host| host.name().len() + 128);
        host + texts.map(|text| text.len() + 64).sum::<usize>()
    }

    /// Whether clients are sent to it.
    pub(crate) fn is_passing(&self) -> bool {
        self.failing.is_none() && self.drained.is_none()
    }

    /// Explains [`Instance::health`].
    pub(crate) fn reason(&self) -> String {
        match (self.drained.as_deref(), self.failing.as_deref()) {
            (Some(""), Some(failure)) => format!("failing: {failure}"),
            (Some(drain), Some(failure)) => format!("{drain}; failing: {failure}"),
            (drain, failure) => drain.or(failure).unwrap_or_default().to_owned(),
        }
    }

    pub(crate) fn health(&self) -> &'static str {
        if self.drained.is_some() {
            "drained"
        } else if self.failing.is_some() {
            "failing"
        } else {
            "passing"
        }
    }

    pub(crate) fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own.eq_ignore_ascii_case(tag))
    }

    /// Its address for those who ask by a tag.
    pub(crate) fn address_for(&self, tag: Option<&str>) -> Address {
        Address {
            host: self.address.host.clone(),
            port: self.port_for(tag),
        }
    }

    pub(crate) fn port_for(&self, tag: Option<&str>) -> Option<u16> {
        let is_asked = |own: &str| tag.is_some_and(|tag| tag.eq_ignore_ascii_case(own));
        let special = self.ports.iter().find(|(own, _)| is_asked(own));
        special.map(|(_, port)| *port).or(self.address.port)
    }
}

/// Whether a value has only the fields of [`Instance::to_value`], so that rewriting it loses nothing.
pub(crate) fn is_registrar_value(value: &[u8]) -> bool {
    const FIELDS: [&str; 8] = [
        "Addr",
        "Checked",
        "Drainable",
        "Drained",
        "Failing",
        "Meta",
        "Tags",
        "Weight",
    ];
    serde_json::from_slice::<Map<String, Value>>(value).is_ok_and(|fields| {
        fields.contains_key("Weight") && fields.keys().all(|name| FIELDS.contains(&name.as_str()))
    })
}

/// Rewrites go-micro's `registry.Service` as a flat object. Its registry stores one node per key.
fn flatten_go_micro(value: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Service {
        version: Option<String>,
        metadata: Option<BTreeMap<String, String>>,
        nodes: [Node; 1],
    }
    #[derive(Deserialize)]
    struct Node {
        address: String,
        port: Option<u16>,
        metadata: Option<BTreeMap<String, String>>,
    }
    if value.len() > GO_MICRO_BYTES_MAX {
        return None;
    }
    let service: Service = serde_json::from_slice(value).ok()?;
    let [node] = service.nodes;
    let mut metadata = service.metadata.unwrap_or_default();
    metadata.extend(node.metadata.unwrap_or_default());
    let flat = json!({
        "address": node.address,
        "port": node.port,
        "version": service.version,
        "metadata": metadata,
    });
    Some(flat.to_string())
}

fn address_in(fields: Fields<'_>) -> Result<Address, String> {
    for name in ["addr", "address"] {
        match fields.text(name)? {
            "" => {}
            // Consul has the port in a field of its own.
            host if fields.get("port").is_some() && Host::parse(host).is_some() => {
                return with_port(host, fields);
            }
            text => return Address::parse(text),
        }
    }
    match (fields.text("host")?, fields.endpoints().next()) {
        ("", Some(endpoint)) => Address::parse(endpoint),
        ("", None) => match fields.text("ip")? {
            "" => {
                Err("the JSON has no Addr, address, host, ip, endpoints or single node".to_owned())
            }
            ip => with_port(ip, fields),
        },
        (host, _) => with_port(host, fields),
    }
}

fn with_port(host: &str, fields: Fields<'_>) -> Result<Address, String> {
    match (fields.number("port")?, Host::parse(host)) {
        (-1 | 0, Some(host @ Host::Name(_))) => Ok(Address { host, port: None }),
        (-1 | 0, _) => Address::parse(host),
        (port, _) if host.parse::<std::net::Ipv6Addr>().is_ok() => {
            Address::parse(&format!("[{host}]:{port}"))
        }
        (port, _) => Address::parse(&format!("{host}:{port}")),
    }
}

/// A record below `/skydns`, with the defaults of CoreDNS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SkyRecord {
    pub host: Option<Host>,
    /// `None`: it has no SRV record.
    pub port: Option<u16>,
    pub priority: u16,
    pub weight: u32,
    pub text: String,
    pub is_mail: bool,
    /// 0: not set.
    pub ttl_s: u32,
    pub target_strip: usize,
    pub group: String,
}

impl SkyRecord {
    pub(crate) fn parse(value: &[u8]) -> Result<SkyRecord, String> {
        let Value::Object(fields) = json_of(text_of(value)?)? else {
            return Err("the value is not a JSON object".to_owned());
        };
        let fields = Fields(&fields);
        let host = match fields.text("host")? {
            "" => None,
            text => Some(Host::parse(text).ok_or_else(|| {
                format!(
                    "the host {} is neither an IP address nor a DNS name",
                    quoted(text)
                )
            })?),
        };
        Ok(SkyRecord {
            host,
            port: match fields.number("port")? {
                -1 => None,
                _ => Some(fields.bounded("port")?),
            },
            priority: Some(fields.bounded("priority")?)
                .filter(|set| *set != 0)
                .unwrap_or(10),
            weight: Some(fields.bounded("weight")?)
                .filter(|set| *set != 0)
                .unwrap_or(100),
            text: fields.text("text")?.to_owned(),
            is_mail: fields.get("mail").is_some_and(|mail| mail == true),
            // Resolvers take a TTL with the highest bit for 0. Source: RFC 2181, 8.
            ttl_s: fields.bounded::<u32>("ttl")?.min(i32::MAX.unsigned_abs()),
            target_strip: fields.bounded("targetstrip")?,
            group: fields.text("group")?.to_owned(),
        })
    }
}

fn text_of(value: &[u8]) -> Result<&str, String> {
    if value.len() > VALUE_BYTES_MAX {
        let size = value.len();
        return Err(format!(
            "the value has {size} bytes, more than {VALUE_BYTES_MAX}"
        ));
    }
    let text = str::from_utf8(value).map_err(|_| "the value is not UTF-8".to_owned())?;
    Ok(text.trim_start_matches('\u{feff}').trim())
}

fn json_of(text: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|why| format!("the value is not JSON: {why}"))
}

fn shown(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// Kratos has its weight as a text.
fn number_of(value: &Value) -> Option<i64> {
    value
        .as_i64()
        .or_else(|| value.as_str()?.trim().parse().ok())
}

#[derive(Clone, Copy)]
struct Fields<'a>(&'a Map<String, Value>);

impl<'a> Fields<'a> {
    fn get(self, name: &str) -> Option<&'a Value> {
        let mut fields = self.0.iter().filter(|(_, value)| !value.is_null());
        let (_, value) = fields.find(|(own, _)| own.eq_ignore_ascii_case(name))?;
        Some(value)
    }

    fn object(self, name: &str) -> Option<Fields<'a>> {
        self.get(name)?.as_object().map(Fields)
    }

    fn text(self, name: &str) -> Result<&'a str, String> {
        let text = self.get(name).map_or(Some(""), Value::as_str);
        text.ok_or_else(|| format!("field {name} is not a string"))
    }

    fn number(self, name: &str) -> Result<i64, String> {
        let number = self.get(name).map_or(Some(0), number_of);
        number.ok_or_else(|| format!("field {name} is not an integer"))
    }

    fn bounded<T: TryFrom<i64>>(self, name: &str) -> Result<T, String> {
        T::try_from(self.number(name)?).map_err(|_| format!("field {name} is out of range"))
    }

    fn endpoints(self) -> impl Iterator<Item = &'a str> {
        let endpoints = self.get("endpoints").and_then(Value::as_array);
        endpoints.into_iter().flatten().filter_map(Value::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A value of each writer, and its address, tags, weight and metadata.
    const WRITTEN: &[(&str, &str)] = &[
        ("\u{feff}10.0.0.7:80\r\n", "10.0.0.7:80 [] 1 []"),
        (r#""10.0.0.7:80""#, "10.0.0.7:80 [] 1 []"),
        (
            r#"{"Op":0,"Addr":"a.example:80","Metadata":null}"#,
            "a.example:80 [] 1 []",
        ),
        (
            r#"{"Op":0,"Addr":"10.0.0.7:80","Metadata":{"weight":3}}"#,
            r#"10.0.0.7:80 [] 3 [("weight", "3")]"#,
        ),
        (
            r#"{"host":"fd00::7","Port":80,"weight":20}"#,
            "[fd00::7]:80 [] 20 []",
        ),
        (
            r#"{"Addr":"10.0.0.7:80","Metadata":{"zone":"a"},"Weight":1}"#,
            r#"10.0.0.7:80 [] 1 [("zone", "a")]"#,
        ),
        (r#"{"ip":"10.0.0.7","port":80}"#, "10.0.0.7:80 [] 1 []"),
        (r#"{"IP":"fd00::7","Port":"80"}"#, "[fd00::7]:80 [] 1 []"),
        (
            r#"{"name":"a.b","version":"v1","metadata":null,"endpoints":[{"name":"A.Call"}],
                "nodes":[{"metadata":{"protocol":"mucp"},"id":"a.b-1","address":"10.0.0.7:80"}]}"#,
            r#"10.0.0.7:80 [] 1 [("protocol", "mucp"), ("version", "v1")]"#,
        ),
        (
            r#"{"nodes":[{"address":"10.0.0.7","port":80}]}"#,
            "10.0.0.7:80 [] 1 []",
        ),
        (r#"{"host":"a.example."}"#, "a.example [] 1 []"),
        (
            r#"{"Address":"10.0.0.7","Port":80,"Tags":["a"]}"#,
            r#"10.0.0.7:80 ["a"] 1 []"#,
        ),
        (
            r#"{"network":"tcp","address":"10.0.0.7:80","weight":10,"tags":{"idc":"x"}}"#,
            r#"10.0.0.7:80 ["idc=x"] 10 [("idc", "x")]"#,
        ),
        (
            r#"{"id":"1","name":"web","version":"v1","metadata":{"weight":"5"},
                "endpoints":["grpc://10.0.0.7:9000","http://10.0.0.7:8000"]}"#,
            r#"10.0.0.7:9000 ["grpc", "http"] 5 [("version", "v1"), ("weight", "5")]"#,
        ),
    ];

    #[test]
    fn the_values_of_all_writers_are_read() {
        for (value, expected) in WRITTEN {
            let Instance {
                address,
                tags,
                weight,
                metadata,
                ..
            } = Instance::parse(value.as_bytes()).expect(value);
            assert_eq!(
                format!("{address} {tags:?} {weight} {metadata:?}"),
                *expected
            );
        }
    }

    #[test]
    fn a_value_that_is_no_address_has_a_reason() {
        let large = " ".repeat(VALUE_BYTES_MAX) + "10.0.0.7:80";
        for (value, reason) in [
            (&b"hello"[..], "expected host:port"),
            (b"{\"Addr\":", "not JSON"),
            (b"{\"Addr\":7}", "addr is not a string"),
            (b"{}", "has no Addr"),
            (b"{\"host\":\"a\",\"port\":70000}", "up to 65535"),
            (b"\xff\xfe1\0", "not UTF-8"),
            (large.as_bytes(), "more than 16384"),
        ] {
            let why = Instance::parse(value).expect_err(reason);
            assert!(why.contains(reason), "{why}");
        }
    }

    #[test]
    fn what_is_registered_is_read_back_and_has_no_addr_while_it_fails() {
        let mut instance = Instance {
            tags: vec!["a".to_owned()],
            weight: 7,
            is_checked: true,
            metadata: vec![("zone".to_owned(), "x".to_owned())],
            ..Instance::at(Address::parse("[::1]:80").expect("an address"))
        };
        for (failing, drained) in [
            (None, None),
            (Some("status 500"), None),
            (None, Some("")),
            (Some("status 500"), Some("upgrade")),
        ] {
            instance.failing = failing.map(str::to_owned);
            instance.drained = drained.map(Arc::from);
            let value = instance.to_value();
            assert_eq!(Instance::parse(value.as_bytes()).as_ref(), Ok(&instance));
            let has_addr = json_of(&value).expect("JSON").get("Addr").is_some();
            assert!(!value.to_lowercase().contains("metadata"), "{value}");
            assert_eq!(has_addr, failing.is_none() && drained.is_none());
            assert!(is_registrar_value(value.as_bytes()));
        }
    }

    #[test]
    fn changed_values_of_services_are_read_or_refused() {
        let samples: Vec<_> = WRITTEN.iter().map(|(value, _)| value.as_bytes()).collect();
        fuzz::target("service-values", &samples, |value| {
            let _ = SkyRecord::parse(value);
            let _ = crate::marker::Marker::parse(value);
            if let Ok(Instance { address, .. }) = Instance::parse(value)
                && address.port.is_some()
            {
                assert_eq!(Address::parse(&address.to_string()), Ok(address));
            }
        });
    }
}
