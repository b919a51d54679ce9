//! Trimming that takes consumer groups into account. The expected results are those of Redis 8.8.

use crate::client::start;

#[test]
fn trimming_keeps_removes_or_respects_the_references_of_groups() {
    let server = start();
    let mut client = server.connect();
    // Of ten entries, the group has read six, and has not acknowledged 2 and 5.
    for (options, remaining, pending) in [
        ("MAXLEN 5 KEEPREF", &[6, 7, 8, 9, 10][..], 2),
        ("MAXLEN ~ 7 DELREF", &[4, 5, 6, 7, 8, 9, 10], 1),
        ("MAXLEN 8 ACKED", &[2, 4, 5, 6, 7, 8, 9, 10], 2),
        ("ACKED MAXLEN 0", &[2, 5, 7, 8, 9, 10], 2),
        ("MINID 4 ACKED", &[2, 4, 5, 6, 7, 8, 9, 10], 2),
    ] {
        client.call("DEL s");
        for id in 1..=10 {
            client.call(&format!("XADD s KEEPREF {id} a b"));
        }
        for command in ["XGROUP CREATE s g 0", "XREADGROUP GROUP g c COUNT 6 STREAMS s >", "XACK s g 1 3 4 6"]
        {
            client.call(command);
        }
        assert_eq!(
            client.call(&format!("XTRIM s {options}")),
            format!(":{}|", 10 - remaining.len()),
            "{options}"
        );
        let entries = client.call("XRANGE s - +");
        let ids: Vec<u32> =
            entries.split('|').filter_map(|word| word.strip_suffix("-0")?.parse().ok()).collect();
        assert_eq!(ids, remaining, "{options}");
        assert!(client.call("XPENDING s g").starts_with(&format!("*4|:{pending}|")), "{options}");
    }
    assert_eq!(client.call("XTRIM s MAXLEN 1 ACKED DELREF"), "-ERR syntax error|");
}
