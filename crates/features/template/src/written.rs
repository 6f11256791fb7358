//! The instances that a file shows, which a service keeps while it is held back.
//!
//! `docs/internals/formats/agent.md` describes their record.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use services::selection::{Answer, Answers, Query, Target};

const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Record<List> {
    format: u32,
    /// The CRC-32C of the file.
    checksum: u32,
    names: Option<Vec<String>>,
    services: Vec<Service<List>>,
}

#[derive(Serialize, Deserialize)]
struct Service<List> {
    name: String,
    tag: Option<String>,
    instances: List,
}

/// `None`: the file shows no service.
pub(crate) fn encode(answers: &Answers, content: &[u8]) -> Option<Vec<u8>> {
    let mut record = Record {
        format: FORMAT,
        checksum: crc32c::crc32c(content),
        names: None,
        services: Vec::new(),
    };
    for entry in answers {
        match entry {
            (Query::Service { name, tag }, Answer::Instances(instances)) => {
                record.services.push(Service {
                    name: name.clone(),
                    tag: tag.clone(),
                    instances: &instances[..],
                });
            }
            (_, Answer::Names(names)) => record.names = Some(names.clone()),
            _ => {}
        }
    }
    let is_needed = record.names.is_some() || !record.services.is_empty();
    is_needed.then(|| serde_json::to_vec(&record).expect("texts and numbers"))
}

/// `None`: the record is not of this content.
pub(crate) fn decode(record: &[u8], content: &[u8]) -> Option<Answers> {
    let record: Record<Vec<Target>> = serde_json::from_slice(record).ok()?;
    let services = record.services.into_iter().map(|service| {
        let Service {
            name,
            tag,
            instances,
        } = service;
        (
            Query::Service { name, tag },
            Answer::Instances(instances.into()),
        )
    });
    let names = (record.names).map(|names| (Query::Services, Answer::Names(names)));
    let is_current = record.format == FORMAT && record.checksum == crc32c::crc32c(content);
    is_current.then(|| services.chain(names).collect())
}

/// The words of a file, for a query that its record lacks.
pub(crate) struct Words<'a> {
    text: &'a str,
    words: HashSet<&'a str>,
}

impl<'a> Words<'a> {
    pub(crate) fn of(text: &'a str) -> Words<'a> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c));
        Words {
            text,
            words: words.collect(),
        }
    }

    /// The part of an answer that the file appears to show.
    pub(crate) fn shown_of(&self, answer: &Answer) -> Answer {
        let has = |word: &str| self.words.contains(word);
        let is_shown = |target: &&Target| {
            let has_address = match target.port {
                _ if target.host.contains(':') => self.text.contains(&target.host),
                Some(port) => has(&target.host) && has(&port.to_string()),
                None => has(&target.host),
            };
            // A file without ports.
            has_address || has(&target.host) && !self.text.contains(&format!("{}:", target.host))
        };
        match answer {
            Answer::Instances(all) => {
                Answer::Instances(all.iter().filter(is_shown).cloned().collect())
            }
            Answer::Names(all) => {
                let names = all.iter().filter(|name| self.text.contains(*name));
                Answer::Names(names.cloned().collect())
            }
            other => other.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = r#"{"format":1,"checksum":3251651376,"names":["web"],"services":[{"name":"web","tag":null,"instances":[{"id":"a","address":"10.0.0.1:80","host":"10.0.0.1","port":80,"weight":1,"priority":0,"tags":["blue"],"metadata":{"zone":"a"}}]}]}"#;

    #[test]
    fn a_record_counts_only_for_its_own_file() {
        let answers = decode(FORMAT_1.as_bytes(), b"a").unwrap();
        assert_eq!(encode(&answers, b"a").unwrap(), FORMAT_1.as_bytes());
        assert_eq!(decode(FORMAT_1.as_bytes(), b"b"), None);
    }

    #[test]
    fn without_a_record_a_file_shows_the_addresses_that_it_names() {
        let answers = decode(FORMAT_1.as_bytes(), b"a").unwrap();
        let web = answers.values().next().unwrap();
        for (text, is_shown) in [
            ("server 10.0.0.1:80;", true),
            ("allow 10.0.0.1;", true),
            ("server 10.0.0.12:80;", false),
            ("server 10.0.0.1:8080;", false),
        ] {
            assert_eq!(Words::of(text).shown_of(web) == *web, is_shown, "{text}");
        }
    }
}
