//! The text formats of the record and of a member's release note. See `docs/internals/formats/witness.md`.

use replica::witness::{Position, Record};

const RECORD: &str = "quorate-witness";
const RELEASE: &str = "quorate-witness-release";
const BYTES_MAX: usize = 1024;

/// Stands in for an unreadable note. It counts as later than every record of every witness.
pub const UNKNOWN_RELEASE: Position = Position {
    witness: 0,
    term: u64::MAX,
    sequence: u64::MAX,
};

#[must_use]
pub fn encode(record: &Record) -> String {
    let in_sync: String = record.in_sync.iter().map(|id| format!(" {id:x}")).collect();
    let (index, is_retired) = (record.index, record.is_retired);
    let rest = format!("in-sync{in_sync}\nindex {index}\nretired {is_retired}\n");
    with_checksum(head(RECORD, record.position()) + &rest)
}

/// Accepts only the output of [`encode`], with any trailing white space.
///
/// # Errors
/// The defect, which quotes nothing.
pub fn decode(bytes: &[u8]) -> Result<Record, &'static str> {
    let text = str::from_utf8(bytes).unwrap_or_default();
    match field(text, RECORD).filter(|_| text.len() <= BYTES_MAX) {
        Some("1") => {}
        Some(_) => return Err("it has an unsupported format version"),
        None => return Err("it is not a witness record"),
    }
    let record = parse_record(text).ok_or("a field is missing or invalid")?;
    let is_intact = encode(&record).trim_end() == text.trim_end();
    is_intact
        .then_some(record)
        .ok_or("its checksum does not match")
}

#[must_use]
pub fn encode_release(position: Position) -> String {
    with_checksum(head(RELEASE, position))
}

#[must_use]
pub fn decode_release(text: &str) -> Option<Position> {
    parse_position(text).filter(|position| encode_release(*position) == text)
}

fn head(
    format: &str,
    Position {
        witness,
        term,
        sequence,
    }: Position,
) -> String {
    format!("{format} 1\nwitness {witness:x}\nterm {term}\nsequence {sequence}\n")
}

fn with_checksum(text: String) -> String {
    format!("{text}crc32c {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines()
        .find_map(|line| line.strip_prefix(name))
        .map(str::trim)
}

fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok().filter(|id| *id != 0)
}

fn parse_position(text: &str) -> Option<Position> {
    Some(Position {
        witness: parse_id(field(text, "witness")?)?,
        term: field(text, "term")?.parse().ok()?,
        sequence: field(text, "sequence")?.parse().ok()?,
    })
}

fn parse_record(text: &str) -> Option<Record> {
    let position = parse_position(text)?;
    let ids = field(text, "in-sync")?.split_whitespace().map(parse_id);
    let ids: Option<Vec<u64>> = ids.collect();
    Some(Record {
        witness: position.witness,
        term: position.term,
        sequence: position.sequence,
        in_sync: ids.filter(|ids| ids.len() <= 2 && ids.is_sorted_by(|a, b| a < b))?,
        index: field(text, "index")?.parse().ok()?,
        is_retired: field(text, "retired")?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use replica::witness::{Config, Context, Protocol, Response, Role, Startup, Stored};
    use state::membership::Witness;

    use super::*;

    const STORED: &str = include_str!("../fixtures/version-1.record");
    const NOTE: &str = include_str!("../fixtures/version-1.release");

    fn sample(in_sync: &[u64]) -> Record {
        Record {
            term: 3,
            sequence: 7,
            in_sync: in_sync.into(),
            index: 42,
            ..Record::new(0x1f)
        }
    }

    #[test]
    fn version_1_stays_readable() {
        assert_eq!(decode(STORED.as_bytes()), Ok(sample(&[0xa1, 0xb2])));
        assert_eq!(decode_release(NOTE), Some(sample(&[]).position()));
        let witness = Witness {
            id: 0x1f,
            url: "s3://bucket/shop-17".into(),
        };
        // The context of a change, and the row `confState`. They share a parser.
        for line in include_str!("../fixtures/version-1.jsonl").lines() {
            let mut change = witness.addition();
            change.context = Some(line.into());
            assert_eq!(Witness::added_by(&change).as_ref(), Some(&witness));
        }
    }

    #[test]
    fn every_flipped_bit_and_truncation_is_detected() {
        for text in [STORED, NOTE] {
            let is_valid = |bytes: &[u8]| {
                decode(bytes).is_ok() || decode_release(&String::from_utf8_lossy(bytes)).is_some()
            };
            for bit in 0..text.trim_end().len() * 8 {
                let mut bytes = text.as_bytes().to_vec();
                bytes[bit / 8] ^= 1 << (bit % 8);
                assert!(!is_valid(&bytes) && !is_valid(&bytes[..bit / 8]), "{bit}");
            }
        }
    }

    #[test]
    fn the_in_sync_set_has_at_most_two_ascending_ids() {
        let is_valid = |ids: &[u64]| decode(encode(&sample(ids)).as_bytes()).is_ok();
        assert!(is_valid(&[]) && is_valid(&[u64::MAX]));
        assert!(
            ![&[0][..], &[2, 1], &[1, 1], &[1, 2, 3]]
                .into_iter()
                .any(is_valid)
        );
    }

    #[test]
    fn a_holder_with_an_unreadable_note_is_not_confirmed() {
        let context = Context {
            role: Role::Follower,
            term: 3,
            is_term_durable: true,
            last: (42, 3),
            durable: (42, 3),
            committed: 42,
            partner: None,
            is_partner_late: false,
        };
        for last_release in [None, Some(UNKNOWN_RELEASE)] {
            let config = Config {
                last_release,
                ..Config::default()
            };
            let mut protocol = Protocol::new(
                1,
                0x1f,
                Startup {
                    term: 3,
                    last_index: 42,
                    config,
                },
            );
            protocol.begin();
            let (record, version, modified) = (sample(&[1]), String::new(), String::new());
            protocol.handle(
                &context,
                Response::Read(Stored {
                    record,
                    version,
                    modified,
                }),
            );
            assert_eq!(protocol.is_confirmed(), last_release.is_none());
        }
    }

    #[test]
    fn changed_records_notes_and_urls_never_panic() {
        let samples = [STORED, NOTE, "etcd://a:1,[::1]/k", "s3://b/k"].map(str::as_bytes);
        fuzz::target("witness-record", &samples, |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let _ = (decode(bytes), decode_release(&text));
            // Every member parses the replicated form again.
            if let Ok(location) = crate::Location::parse(&text) {
                assert_eq!(crate::Location::parse(&location.to_string()), Ok(location));
            }
        });
    }
}
