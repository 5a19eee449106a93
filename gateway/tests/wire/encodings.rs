//! Tests client encodings other than UTF-8: statements, parameters, rows, errors and column names.

use crate::client::{
    Client, TestServer, bind_as, describe, execute, message, parse, startup, sync,
};

const TEXT: u32 = 25;
const BYTEA: u32 = 17;

fn session(server: &TestServer, encoding: &str) -> Client {
    let mut client = server.connect();
    client.send(&startup(&[("user", "postgres"), ("client_encoding", encoding)]));
    client.until_ready();
    client
}

/// The fields of a DataRow.
fn fields(body: &[u8]) -> Vec<Option<Vec<u8>>> {
    let mut rest = &body[2..];
    let mut fields = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk::<4>() {
        let length = i32::from_be_bytes(*length);
        let (field, after) = after.split_at(length.max(0) as usize);
        fields.push((length >= 0).then(|| field.to_vec()));
        rest = after;
    }
    fields
}

fn contains(body: &[u8], bytes: &[u8]) -> bool {
    body.windows(bytes.len()).any(|window| window == bytes)
}

#[test]
fn text_goes_both_ways_in_the_clients_encoding() {
    let server = TestServer::start();
    for (encoding, text, ours) in [
        ("latin1", &b"Gr\xfc\xdfe"[..], "Grüße"),
        ("windows-1252", b"5 \x80", "5 €"),
        ("SJIS", b"\x93\xfa\x96{", "日本"),
        ("UTF8", "5 €".as_bytes(), "5 €"),
        ("SQL_ASCII", "5 €".as_bytes(), "5 €"),
    ] {
        let mut client = session(&server, encoding);
        client.send(&message(b'Q', &[b"say ", text, b"\0"].concat()));
        let answers = client.until_ready();
        assert_eq!(fields(&answers[1].body)[1].as_deref(), Some(text), "{encoding}");

        // Text is text in both formats, and bytea is bytes.
        for format in [0, 1] {
            let bytes = [ours.as_bytes(), b"\xe4"].concat();
            let bytea = if format == 1 { bytes.clone() } else { hex(&bytes).into_bytes() };
            let parameters = [Some(text), Some(&bytea[..]), None];
            let start = [
                parse("", "echo", &[TEXT, BYTEA, TEXT]),
                bind_as("", "", &[format], &parameters, &[format]),
                execute("", 0),
                sync(),
            ];
            client.send(&start.concat());
            let answers = client.until_ready();
            let row = answers.iter().find(|answer| answer.kind == b'D').expect("a row");
            let expected = parameters.map(|value| value.map(<[u8]>::to_vec));
            assert_eq!(fields(&row.body), expected, "{encoding}, format {format}");
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold("\\x".to_owned(), |text, byte| text + &format!("{byte:02x}"))
}

#[test]
fn errors_and_notices_arrive_whatever_is_in_them() {
    let server = TestServer::start();
    let mut client = session(&server, "latin1");
    client.send(&message(b'Q', b"notice gr\xfcn\0"));
    let answers = client.until_ready();
    assert!(contains(&answers[0].body, b"gr\xfcn\0"), "{answers:?}");
    let name = message(b'P', b"\xfc\0rows 1\0\0\0");
    client.send(&[name.clone(), name, sync()].concat());
    let error = client.expect_error("42P05");
    assert!(contains(&error.body, b"prepared statement \"\xfc\" already exists\0"));

    // The notice was written before the client switched to a smaller character set.
    let mut client = server.session();
    client.send(&[parse("euro", "notice 5 €", &[]), sync()].concat());
    client.until_ready();
    client.query("encoding latin1");
    client.until_ready();
    client.send(&[bind_as("", "euro", &[], &[], &[]), execute("", 0), sync()].concat());
    let answers = client.until_ready();
    assert!(contains(&answers[1].body, b"5 ?\0"), "{answers:?}");
}

#[test]
fn unconvertible_text_fails_and_the_session_continues() {
    let server = TestServer::start();
    let mut client = server.session();
    client.send(&[parse("euro", "say 5 €", &[]), sync()].concat());
    client.until_ready();
    client.query("encoding latin1");
    client.until_ready();
    client.send(&[describe(b'S', "euro"), sync()].concat());
    assert_eq!(client.kinds_until_ready(), "tTZ");
    client.send(&[bind_as("", "euro", &[], &[], &[]), execute("", 0), sync()].concat());
    let error = client.expect_error("22P05");
    assert_eq!(
        error.field(b'M').as_deref(),
        Some(
            "character with byte sequence 0xe2 0x82 0xac in encoding \"UTF8\" has no equivalent in \
             encoding \"LATIN1\""
        )
    );
    client.query("rows 1");
    assert_eq!(client.kinds_until_ready(), "TDCZ");

    let mut client = session(&server, "sjis");
    client.send(&message(b'Q', b"say \x81'\0"));
    let error = client.expect_error("22021");
    let expected = "invalid byte sequence for encoding \"SJIS\": 0x81 0x27";
    assert_eq!(error.field(b'M').as_deref(), Some(expected));
    client.query("rows 1");
    assert_eq!(client.kinds_until_ready(), "TDCZ");
}
