//! Users with the rule `db=` get only a share of the space for function libraries.

use crate::client::{TestServer, encode, start};
use crate::cluster::Cluster;

/// Loads libraries of 40 kB as a new user until one is refused, and returns the number that were accepted.
fn fill(server: &TestServer, user: &str, rules: &str) -> usize {
    let mut client = server.connect();
    client.script(&[
        (&format!("ACL SETUSER {user} on >secret ~* {rules}"), "+OK|"),
        (&format!("AUTH {user} secret"), "+OK|"),
    ]);

    let padding = "x".repeat(40_000);
    let is_accepted = |number: &usize| {
        let name = format!("{user}_{number}");
        let code =
            format!("#!lua name={name}\nredis.register_function('{name}', function() end) --{padding}");
        client.send(&encode(&[b"FUNCTION", b"LOAD", code.as_bytes()]));

        let reply = client.reply();
        assert!(reply.contains(&name) || reply.starts_with("-ERR the libraries"), "{reply}");
        reply.contains(&name)
    };
    (0..100).take_while(is_accepted).count()
}

fn check_shares(server: &TestServer) {
    let tenants = ["a", "b", "c", "d", "e", "f", "g"].map(|user| fill(server, user, "db=0 +@all -acl"));
    assert_eq!(tenants, [3, 3, 3, 3, 3, 3, 1]);
    assert_eq!(fill(server, "operator", "+@all -acl"), 7);
}

/// Regression: libraries had no owner, so one tenant could use up the limit for all namespaces.
#[test]
fn a_tenant_leaves_space_for_the_libraries_of_others() {
    check_shares(&start());
    check_shares(Cluster::new().server(1));
}
