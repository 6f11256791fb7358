use http::{HeaderMap, HeaderValue, StatusCode};

use super::encode::{Common, Encoder};
use super::*;

type Pair = (Vec<u8>, Vec<u8>);

impl Field for Pair {
    fn new(name: &[u8], value: &[u8]) -> Self {
        (name.to_vec(), value.to_vec())
    }

    fn name(&self) -> &[u8] {
        &self.0
    }
}

fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(|byte| *byte != b' ').collect();
    let byte = |two: &[u8]| {
        let two = str::from_utf8(two).expect("ASCII");
        u8::from_str_radix(two, 16).expect("a number")
    };
    digits.chunks(2).map(byte).collect()
}

fn decode(decoder: &mut Decoder<Pair>, block: &[u8]) -> Result<Vec<String>, Malformed> {
    let mut headers = Vec::new();
    decoder.decode(block, |(name, value), _| {
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        headers.push(format!("{}: {}", text(name), text(value)));
    })?;
    Ok(headers)
}

/// Source: RFC 7541, appendix C.4.
#[test]
fn the_rfcs_requests_are_read_with_one_table() {
    let mut decoder = Decoder::default();
    let first = hex("8286 8441 8cf1 e3c2 e5f2 3a6b a0ab 90f4 ff");
    let common = [
        ":method: GET",
        ":scheme: http",
        ":path: /",
        ":authority: www.example.com",
    ];
    assert_eq!(decode(&mut decoder, &first).expect("good"), common);
    let second = decode(&mut decoder, &hex("8286 84be 5886 a8eb 1064 9cbf")).expect("good");
    assert_eq!(second[..4], common);
    assert_eq!(second[4], "cache-control: no-cache");
    let third = hex("8287 85bf 4088 25a8 49e9 5ba9 7d7f 8925 a849 e95b b8e8 b4bf");
    let third = decode(&mut decoder, &third).expect("good");
    assert_eq!(third[4], "custom-key: custom-value");
    assert_eq!(decoder.size, 164);
}

/// Source: RFC 7541, appendix C.6. The table has 256 bytes and must forget entries.
#[test]
fn the_rfcs_responses_are_read_with_a_small_table() {
    let mut decoder = Decoder {
        size_max: 256,
        ..Decoder::default()
    };
    let first = "4882 6402 5885 aec3 771a 4b61 96d0 7abe 9410 54d4 44a8 2005 9504 0b81 66e0 82a6 2d1b \
         ff6e 919d 29ad 1718 63c7 8f0b 97c8 e9ae 82ae 43d3";
    let first = decode(&mut decoder, &hex(first)).expect("good");
    let expected = [
        ":status: 302",
        "cache-control: private",
        "date: Mon, 21 Oct 2013 20:13:21 GMT",
        "location: https://www.example.com",
    ];
    assert_eq!(first, expected);
    assert_eq!(decoder.size, 222);
    let second = decode(&mut decoder, &hex("4883 640e ffc1 c0bf")).expect("good");
    assert_eq!(second[0], ":status: 307");
    assert_eq!(second[3], "location: https://www.example.com");
    let third = "88c1 6196 d07a be94 1054 d444 a820 0595 040b 8166 e084 a62d 1bff c05a 839b d9ab 77ad \
         94e7 821d d7f2 e6c7 b335 dfdf cd5b 3960 d5af 2708 7f36 72c1 ab27 0fb5 291f 9587 3160 65c0 \
         03ed 4ee5 b106 3d50 07";
    let third = decode(&mut decoder, &hex(third)).expect("good");
    let cookie = "set-cookie: foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1";
    assert_eq!(third[5], cookie);
    assert_eq!(decoder.size, 215);
}

#[test]
fn a_full_table_forgets_its_oldest_entries() {
    let mut decoder = Decoder::default();
    // A table for two entries of 35 bytes.
    let sizes = hex("3f33");
    decode(&mut decoder, &[&sizes[..], &hex("4001 6101 31")].concat()).expect("good");
    decode(&mut decoder, &hex("4001 6201 32")).expect("good");
    assert_eq!(
        decode(&mut decoder, &hex("bebf")).expect("both"),
        ["b: 2", "a: 1"]
    );
    decode(&mut decoder, &hex("4001 6301 33")).expect("good");
    assert_eq!(
        decode(&mut decoder, &hex("bebf")).expect("both"),
        ["c: 3", "b: 2"]
    );
    assert!(decode(&mut decoder, &hex("c0")).is_err());
    // An entry larger than the table empties it.
    let long = [&hex("4001 643f")[..], &[b'x'; 63]].concat();
    assert_eq!(decode(&mut decoder, &long).expect("good").len(), 1);
    assert!(decode(&mut decoder, &hex("be")).is_err());
}

#[test]
fn blocks_that_break_the_rules_are_refused() {
    for wrong in [
        "80",             // index 0
        "be",             // an empty table
        "3fe2 1f",        // a table of 4097 bytes
        "8220",           // a new size behind a header
        "ffff ffff ff0f", // a number of 32 bits
        "ff",             // the number goes on
        "4003 6161",      // the text goes on
    ] {
        assert!(
            decode(&mut Decoder::default(), &hex(wrong)).is_err(),
            "{wrong}"
        );
    }
}

#[test]
fn answers_are_read_as_they_were_written_with_and_without_a_table() {
    let mut headers = HeaderMap::new();
    let long = "v".repeat(300);
    headers.insert("x-long", HeaderValue::from_str(&long).expect("a value"));
    headers.insert("connection", HeaderValue::from_static("close"));
    for client_table in [4096, 0] {
        let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
        encoder.resize(client_table);
        let mut lengths = Vec::new();
        for _ in 0..3 {
            for status in [StatusCode::OK, StatusCode::MISDIRECTED_REQUEST] {
                let mut block = Vec::new();
                encoder.begin(&mut block);
                encoder.status(status, &mut block);
                encoder.common(Common::Grpc, &mut block);
                lengths.push(block.len());
                encoder.headers(&headers, &mut block);
                encoder.common(Common::Success, &mut block);
                let expected = [
                    format!(":status: {}", status.as_str()),
                    "content-type: application/grpc".to_owned(),
                    format!("x-long: {long}"),
                    "grpc-status: 0".to_owned(),
                ];
                assert_eq!(decode(&mut decoder, &block).expect("good"), expected);
            }
        }
        assert_eq!(lengths[4] == 2, client_table > 0);
    }
}

#[test]
fn a_refusal_names_the_broken_rule() {
    let cases: [(&[u8], &str); 6] = [
        (&[0xff, 0x00], "an index outside of the tables"),
        (&[0x80], "an index outside of the tables"),
        (&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff], "a number too large"),
        (&[0x40, 0x7f, 0x20], "a text without an end"),
        (&[0x3f, 0xe2, 0x1f], "a table larger than allowed"),
        (&[0x40, 0x81, 0x00, 0x00], "wrong end of a Huffman text"),
    ];
    for (block, why) in cases {
        let outcome = decode(&mut Decoder::default(), block);
        assert_eq!(outcome, Err(Malformed(why)), "{block:02x?}");
    }
}
