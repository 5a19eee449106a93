//! Tests of parsing and matching login rules.

use super::*;
use crate::login::tests::tcp;

const UNIX: Peer = Peer::Unix { user_id: None };

/// Returns the method for a client whose role is a member of "staff" and "My Group".
fn method(text: &str, database: &str, user: &str, peer: Peer, is_tls: bool) -> Option<Method> {
    let rules = Rules::parse(text).expect(text);
    let is_member_of = |group: &str| [user, "staff", "My Group"].contains(&group);
    rules.method(Attempt { user, database, peer, is_tls }, is_member_of).expect("interfaces")
}

#[test]
fn names_match_by_keyword_list_group_and_quoted_name() {
    for (fields, database, user, expected) in [
        ("all all", "d", "u", true),
        ("\"all\" all", "d", "u", false),
        ("\"all\" \"all\"", "all", "all", true),
        ("ALL all", "d", "u", false),
        ("a,b, d x,u", "d", "u", true),
        ("a,b all", "d", "u", false),
        ("sameuser all", "u", "u", true),
        ("sameuser all", "staff", "u", false),
        ("samerole all", "staff", "u", true),
        ("samegroup all", "d", "u", false),
        ("replication all", "replication", "u", false),
        ("replication,d all", "d", "u", true),
        ("\"replication\" all", "replication", "u", true),
        ("all +staff", "d", "u", true),
        ("all +\"My Group\"", "d", "u", true),
        ("all +other", "d", "u", false),
        ("all \"+staff\"", "d", "u", false),
        ("\"a, #b\" \"say \"\"é\"\"\"", "a, #b", "say \"é\"", true),
        ("\"@d\" \"/u\"", "@d", "/u", true),
    ] {
        let found = method(&format!("local {fields} trust"), database, user, UNIX, false);
        assert_eq!(found.is_some(), expected, "{fields}");
    }
}

#[test]
fn addresses_match_by_prefix_mask_and_family() {
    for (address, client, expected) in [
        ("all", "::2", true),
        ("0.0.0.0/0", "10.1.2.3", true),
        ("0.0.0.0/0", "::1", false),
        ("::/0", "10.1.2.3", false),
        ("10.1.2.3/32", "::ffff:10.1.2.3", true),
        ("10.1.2.3/32", "10.1.2.2", false),
        ("10.1.2.3/9", "10.127.0.0", true),
        ("10.1.2.3/9", "10.128.0.0", false),
        ("10.0.0.3 255.0.0.255", "10.9.9.3", true),
        ("10.0.0.0 255.255.0.0", "10.1.0.0", false),
        ("2001:db8::/32", "2001:db8:1::1", true),
        ("2001:db8:: ffff:ffff::", "2001:db9::1", false),
        ("::1/128", "::1", true),
        ("samehost", "127.0.0.1", true),
        ("samehost", "127.9.9.9", false),
        ("samenet", "127.9.9.9", true),
        ("samenet", "240.0.0.1", false),
    ] {
        let found = method(&format!("host all all {address} trust"), "d", "u", tcp(client), false);
        assert_eq!(found.is_some(), expected, "{address} {client}");
    }
}

#[test]
fn record_types_match_their_transports() {
    for (record, expected) in [
        ("local all all ident", [true, false, false]),
        ("host all all all md5", [false, true, true]),
        ("hostnogssenc all all all md5", [false, true, true]),
        ("hostnossl all all all md5", [false, true, false]),
        ("hostssl all all all md5", [false, false, true]),
        ("hostgssenc all all all md5", [false, false, false]),
    ] {
        let clients = [(UNIX, false), (tcp("::1"), false), (tcp("::1"), true)];
        let found = clients.map(|(peer, is_tls)| method(record, "d", "u", peer, is_tls).is_some());
        assert_eq!(found, expected, "{record}");
    }
}

#[test]
fn file_with_bom_crlf_comments_and_continuations_applies_its_first_match() {
    let text = "\u{feff}local\tall a reject# why\r\n\r\n  # caf\u{fffd} \" \\\r\n\
                local all all trust\r\nlocal all a,\\\r\n  b \\\n md5\nlocal all all pass\\\nword\\";
    let found = ["a", "b", "c"].map(|user| method(text, "d", user, UNIX, false));
    assert_eq!(found, [Method::Reject, Method::Scram, Method::Password].map(Some));
}

#[test]
fn invalid_record_fails_with_line_and_hint() {
    for (record, expected) in [
        ("include other.conf", "invalid connection type \"include\""),
        ("host,local all all trust", "multiple values specified for connection type"),
        ("local", "end-of-line before database"),
        ("local all", "end-of-line before role"),
        ("local all all", "end-of-line before authentication method"),
        ("local a ,b all trust", "invalid authentication method \"all\""),
        ("local all all 127.0.0.1/32 trust", "invalid authentication method"),
        ("local all all TRUST", "invalid authentication method"),
        ("local @names all trust", "included file \"@names\""),
        ("local all a,@names trust", "included file \"@names\""),
        ("local all /^a reject", "regular expression"),
        ("local all + trust", "missing role name"),
        ("local all \"a trust", "unterminated quoted string"),
        ("local all caf\u{fffd} trust", "invalid byte sequence"),
        ("local all all peer map=m", "option \"map\" is not"),
        ("host all all", "end-of-line before IP address"),
        ("host all all localhost trust", "host names are not supported"),
        ("host all all \"all\" trust", "host names are not supported"),
        ("host all all 10.0.0.1", "end-of-line before netmask"),
        ("host all all 10.0.0.1 trust", "invalid IP mask \"trust\""),
        ("host all all 10.0.0.1 ffff:: trust", "do not match"),
        ("host all all 10.0.0.1/33 trust", "invalid CIDR mask"),
        ("host all all ::1/129 trust", "invalid CIDR mask"),
        ("host all all ::1/ trust", "invalid CIDR mask"),
        ("host all all ::1/128,::2/128 trust", "multiple values"),
        ("host all all all peer", "only supported on local sockets"),
        ("host all all all ident", "method \"ident\" is not supported"),
        ("host replication all all ldap", "method \"ldap\" is not supported"),
        ("hostssl all all all md5 clientcert=verify-full", "option \"clientcert\" is not"),
    ] {
        let text = format!("# comment\nlocal all \\\nall trust\n{record}\n");
        let error = Rules::parse(&text).expect_err(record).to_string();
        assert!(error.starts_with("line 4: ") && error.contains(". HINT: "), "{error}");
        assert!(error.contains(expected), "{record}: {error}");
    }
    let error = Rules::parse("# comment\n").expect_err("no entries");
    assert!(error.to_string().contains("contains no entries"), "{error}");
}
