//! Commands and categories of Redis 8 and Valkey 9 that Kvorum does not have. Rules may name them, without
//! effect, so that existing ACL files load while a misspelled name is still refused.

const NAMES: &str = "\
    @array @cms @cuckoo @tdigest @timeseries @topk arcount ardel ardelrange arget \
    argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring arscan arseek arset \
    bgrewriteaof client|capa clusterscan cluster|addslots cluster|addslotsrange \
    cluster|bumpepoch cluster|cancelslotmigrations cluster|count-failure-reports cluster|delslots \
    cluster|delslotsrange cluster|failover cluster|flushslot cluster|flushslots cluster|forget \
    cluster|getslotmigrations cluster|links cluster|meet cluster|migrateslots cluster|migration \
    cluster|myshardid cluster|replicas cluster|replicate cluster|reset cluster|saveconfig \
    cluster|set-config-epoch cluster|setslot cluster|slaves cluster|slot-stats cluster|syncslots commandlog \
    failover hotkeys|start hotkeys|stop increx lolwut migrate module msetex pfselftest psync \
    replicaof restore-asking script|debug script|show slaveof swapdb trimslots vadd vcard vdim vemb \
    vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim xackdel xcfgset xdelex xidmprecord \
    xnack";

/// The prefixes of the commands of Redis' bundled modules. They include those that Kvorum has, because rules that were
/// stored before it had them may name any command with such a prefix.
const MODULES: [&str; 8] = ["bf.", "cf.", "cms.", "ft.", "json.", "tdigest.", "topk.", "ts."];

/// Returns whether Redis accepts a rule that allows or denies `name`, which is not in Kvorum's command table. Such a
/// rule is accepted without effect, so that existing ACL files load. `allowed` is the rule's sign: `true` for `+`.
pub(super) fn is_known_to_redis(allowed: bool, name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let command = name.split('|').next().unwrap_or_default();
    let is_known = NAMES.split(' ').any(|known| known == name || known == command)
        || MODULES.iter().any(|prefix| name.starts_with(prefix))
        // In Redis, `DEBUG` has no subcommands, so any first argument can be allowed.
        || allowed && command == "debug";

    // Rules are stored as text, in which spaces and parentheses have a meaning.
    is_known && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"@|.-_".contains(&byte))
}
