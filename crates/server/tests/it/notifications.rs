//! Keyspace notifications: the same events as in Redis 7.0.

use crate::client::{Client, start};

/// Commands in order, each with its events.
pub(crate) const EVENTS: &str = "
    SET a 1 => new=a set=a
    SET a 1 EX 100 => set=a expire=a
    SET a ex KEEPTTL => set=a
    SET a 2 IFEQ ex KEEPTTL => set=a
    GETEX a =>
    GETEX a PERSIST => persist=a
    GETEX a EX 10 => expire=a
    GETEX a PXAT 1 => del=a
    SETEX a 10 1 => new=a set=a expire=a
    APPEND a x => append=a
    SETRANGE a 0 y => setrange=a
    SET a 1 => set=a
    INCR a => incrby=a
    DECR a => incrby=a
    INCRBYFLOAT a 1.5 => incrbyfloat=a
    SETBIT b 1 1 => new=b setbit=b
    BITOP OR c b b => new=c set=c
    BITOP OR c none => del=c
    BITFIELD b SET u8 0 1 => setbit=b
    PFADD p x => new=p pfadd=p
    PFMERGE q p => new=q pfadd=q
    MSET a 1 b 2 => set=a set=b
    GETSET a 3 => set=a
    GETDEL a => del=a
    SET a 1 => new=a set=a
    RENAME a b => rename_from=a rename_to=b
    COPY b c => new=c copy_to=c
    EXPIRE c 100 => expire=c
    PERSIST c => persist=c
    EXPIRE c -1 => del=c
    DEL b => del=b
    RPUSH l 1 2 3 => new=l rpush=l
    LPUSH l 0 => lpush=l
    LINSERT l BEFORE 1 x => linsert=l
    LSET l 0 z => lset=l
    LREM l 0 x => lrem=l
    LTRIM l 0 2 => ltrim=l
    LMOVE l m LEFT RIGHT => new=m rpush=m lpop=l
    RPUSH m y => rpush=m
    LMOVE m m LEFT RIGHT => rpush=m lpop=m
    RPOPLPUSH l m => lpush=m rpop=l
    LMPOP 2 l m RIGHT => rpop=l del=l
    LPOP m 10 => lpop=m del=m
    RPUSH l 3 2 1 => new=l rpush=l
    SORT l STORE l2 => new=l2 sortstore=l2
    SORT none STORE l2 => del=l2
    HSET h a 1 b 2 => new=h hset=h
    HINCRBY h a 1 => hincrby=h
    HINCRBYFLOAT h a 1.5 => hincrbyfloat=h
    HDEL h a b => hdel=h del=h
    HSET h a 1 b 2 c 3 => new=h hset=h
    HEXPIRE h 100 FIELDS 2 a x => hexpire=h
    HEXPIRE h 100 NX FIELDS 1 a =>
    HPERSIST h FIELDS 2 a b => hpersist=h
    HPERSIST h FIELDS 2 a b =>
    HGETEX h EX 5 FIELDS 1 b => hexpire=h
    HGETEX h PERSIST FIELDS 1 b => hpersist=h
    HGETEX h EX 0 FIELDS 1 b => hdel=h
    HSETEX h EX 100 FIELDS 1 b 1 => hset=h hexpire=h
    HSETEX h FIELDS 1 b 1 => hset=h
    HSETEX h EX 0 FIELDS 1 b 1 => hset=h hdel=h
    HGETDEL h FIELDS 1 c => hdel=h
    HEXPIRE h 0 FIELDS 1 a => hdel=h del=h
    SADD s a b c => new=s sadd=s
    SREM s a => srem=s
    SMOVE s t b => srem=s new=t sadd=t
    SMOVE s t c => srem=s del=s sadd=t
    SINTERSTORE u t t => new=u sinterstore=u
    SUNIONSTORE u t => sunionstore=u
    SDIFFSTORE u t t => del=u
    SREM t b c => srem=t del=t
    SINTERSTORE nothing t none =>
    SORT none STORE nothing =>
    BITOP OR nothing none =>
    ZADD z 1 a 2 b 3 c => new=z zadd=z
    ZADD z INCR 1 a => zincr=z
    ZINCRBY z 1 a => zincr=z
    ZADD z 1 incr => zadd=z
    ZREM z incr => zrem=z
    ZREM z a => zrem=z
    ZREMRANGEBYSCORE z 2 2 => zremrangebyscore=z
    ZADD z 1 a 2 b 3 c => zadd=z
    ZREMRANGEBYRANK z 0 0 => zremrangebyrank=z
    ZREMRANGEBYLEX z [b [b => zremrangebylex=z
    ZUNIONSTORE y 1 z => new=y zunionstore=y
    ZRANGESTORE y z 0 -1 => zrangestore=y
    ZPOPMIN z => zpopmin=z del=z
    ZMPOP 1 y MAX => zpopmax=y del=y
    GEOADD g 13 38 a => new=g zadd=g
    GEOSEARCHSTORE g2 g FROMLONLAT 13 38 BYRADIUS 10 km => new=g2 geosearchstore=g2
    GEORADIUS g 13 38 10 km STORE g3 => new=g3 georadiusstore=g3
    XADD x 1-0 f v => new=x xadd=x
    XADD x MAXLEN 1 2-0 f v => xadd=x xtrim=x
    XTRIM x MAXLEN 5 =>
    XGROUP CREATE x g 0 => xgroup-create=x
    XREADGROUP GROUP g c STREAMS x > => xgroup-createconsumer=x
    XREADGROUP GROUP g c STREAMS x > =>
    XACK x g 2-0 =>
    XDEL x 2-0 => xdel=x
    XSETID x 9-0 => xsetid=x
    XGROUP SETID x g 0 => xgroup-setid=x
    XGROUP DELCONSUMER x g c => xgroup-delconsumer=x
    XGROUP DESTROY x g => xgroup-destroy=x
    DEL x => del=x
    MSETNX aa 1 bb 2 => new=aa set=aa new=bb set=bb
    MSETEX 2 aa 1 bb 2 EX 1000 => expire=aa set=aa expire=bb set=bb
    MSETEX 1 aa 1 KEEPTTL => set=aa
    XADD xx 1-0 f v => new=xx xadd=xx
    XDELEX xx IDS 2 1-0 2-0 => xdel=xx
    UNLINK aa => del=aa
    GET aa =>
    SET aa 1 PXAT 1 => set=aa expire=aa expired=aa";

/// The events received before a message that was published after them.
pub(crate) fn received_events(listener: &mut Client, publisher: &mut Client) -> String {
    assert_eq!(publisher.call("PUBLISH end x"), ":1|");
    let mut events = Vec::new();
    loop {
        let message = listener.reply();
        let parts: Vec<&str> = message.split('|').collect();
        match parts.as_slice() {
            [.., "end", _, "x", ""] => return events.join(" "),
            [.., channel, _, key, ""] => {
                events.push(format!("{}={key}", channel.rsplit(':').next().unwrap()));
            }
            _ => panic!("{message}"),
        }
    }
}

#[test]
fn commands_publish_the_same_events_as_in_redis() {
    let server = start();
    let (mut client, mut listener) = (server.connect(), server.connect());
    client.script(&[
        ("CONFIG GET notify-keyspace-events", "*2|$22|notify-keyspace-events|$0||"),
        ("CONFIG SET notify-keyspace-events KEAn", "+OK|"),
        ("CONFIG GET notify-keyspace-events", "*2|$22|notify-keyspace-events|$4|AnKE|"),
    ]);
    let refusal = "-ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - Invalid event class character. Use 'Ag$lshzxeKEtmdn'.|";
    assert_eq!(client.call("CONFIG SET notify-keyspace-events KQ"), refusal);
    listener.call("PSUBSCRIBE __keyevent@0__:*");
    listener.call("SUBSCRIBE end");
    for line in EVENTS.trim().lines() {
        let (command, events) = line.trim().split_once("=>").unwrap();
        let reply = client.call(command.trim());
        assert!(!reply.starts_with('-'), "{command}: {reply}");
        assert_eq!(received_events(&mut listener, &mut client), events.trim(), "{command}");
    }
}

/// Nothing is written when a field expires: the server has to notice it.
#[test]
fn an_expired_field_is_notified_once() {
    let server = start();
    let (mut client, mut listener) = (server.connect(), server.connect());
    client.call("CONFIG SET notify-keyspace-events KEA");
    client.call("HSET h a 1 b 2");
    listener.call("SUBSCRIBE __keyevent@0__:hexpired");
    client.script(&[("HPEXPIRE h 1 FIELDS 1 a", "*1|:1|"), ("HPEXPIRE h 100000 FIELDS 1 b", "*1|:1|")]);
    assert_eq!(listener.reply(), "*3|$7|message|$23|__keyevent@0__:hexpired|$1|h|");
    client.script(&[("REAP h", ":0|"), ("HLEN h", ":1|"), ("HGETALL h", "*2|$1|b|$1|2|")]);
}

/// Regression: a hash whose last field expired was reported as `expired`, which in Redis refers to the key's
/// own time to live.
#[test]
fn a_hash_whose_last_field_expires_is_notified_as_deleted() {
    let server = start();
    let (mut client, mut listener) = (server.connect(), server.connect());
    // The flags omit `x`, the event class of expired keys.
    client.call("CONFIG SET notify-keyspace-events Khg");
    client.call("HSET h a 1 b 2");
    client.call("HPEXPIRE h 100000 FIELDS 1 b");
    listener.call("SUBSCRIBE __keyspace@0__:h");
    let told = |listener: &mut Client| listener.reply().rsplit('|').nth(1).unwrap().to_owned();
    client.script(&[("HPEXPIRE h 1 FIELDS 2 a b", "*2|:1|:1|")]);
    assert_eq!([(); 3].map(|()| told(&mut listener)), ["hexpire", "hexpired", "del"]);
    client.call("CONFIG SET notify-keyspace-events KA");
    client.call("HSET h a 1");
    client.call("HPEXPIRE h 100000 FIELDS 1 a");
    client.script(&[("PEXPIRE h 1", ":1|")]);
    let own = [(); 4].map(|()| told(&mut listener));
    assert_eq!(own, ["hset", "hexpire", "expire", "expired"], "the key's own time to live");
}

#[test]
fn only_enabled_event_classes_are_published_with_the_reply() {
    let server = start();
    let (mut client, mut listener) = (server.connect(), server.connect());
    assert_eq!(client.call("CONFIG SET notify-keyspace-events K$m timeout 0"), "+OK|");
    listener.call("PSUBSCRIBE __key*");
    listener.call("SUBSCRIBE end");
    client.script(&[("SELECT 3", "+OK|"), ("SET a 1", "+OK|"), ("GET b", "$-1|"), ("DEL a", ":1|")]);
    client.script(&[("MULTI", "+OK|"), ("SET c 1", "+QUEUED|"), ("INCR c", "+QUEUED|")]);
    assert_eq!(client.call("EXEC"), "*2|+OK|:2|");
    client.send(&crate::client::encode(&[
        b"EVAL",
        b"redis.call('set', KEYS[1], 1) return redis.call('incr', KEYS[1])",
        b"1",
        b"d",
    ]));
    assert_eq!(client.reply(), ":2|");
    client.script(&[("GETSET e 1", "$-1|"), ("SET f 1 XX GET", "$-1|")]);
    let events = "a=set b=keymiss c=set c=incrby d=set d=incrby e=keymiss e=set f=keymiss";
    assert_eq!(received_events(&mut listener, &mut client), events);
    client.script(&[
        ("NAMESPACE CREATE users events KEA", "+OK|"),
        ("CONFIG SET notify-keyspace-events ", "+OK|"),
        ("SET a 1", "+OK|"),
        ("SELECT users", "+OK|"),
        ("SET a 1", "+OK|"),
    ]);
    assert_eq!(received_events(&mut listener, &mut client), "a=set set=a");
}

#[test]
fn expired_keys_are_notified_once_even_if_they_predate_the_setting() {
    let server = start();
    let (mut client, mut listener) = (server.connect(), server.connect());
    assert_eq!(client.call("SET old 1 PX 1"), "+OK|");
    listener.call("PSUBSCRIBE __keyevent@0__:expired");
    assert_eq!(client.call("CONFIG SET notify-keyspace-events Ex"), "+OK|");
    let told = |message: String| message.rsplit('|').nth(1).unwrap().to_owned();
    assert_eq!(told(listener.reply()), "old");
    client.script(&[("RPUSH new 1", ":1|"), ("PEXPIRE new 1", ":1|")]);
    assert_eq!(told(listener.reply()), "new");
    client.script(&[("SET later 1 PX 1", "+OK|"), ("REAP nothing", ":0|")]);
    assert_eq!(told(listener.reply()), "later", "each once");
}

// Regression: the events were those of the `EXISTS`, `RESTORE` and `DEL` that implement these commands.
#[test]
fn move_and_copy_between_databases_publish_their_own_events() {
    let server = start();
    let (mut client, mut listener) = (server.connect(), server.connect());
    client.script(&[("SET a 1 EX 1000", "+OK|"), ("CONFIG SET notify-keyspace-events EAmn", "+OK|")]);
    listener.call("PSUBSCRIBE *");
    client.script(&[
        ("COPY a a DB 1", ":1|"),
        ("MOVE a 1", ":0|"),
        ("MOVE a 2", ":1|"),
        ("PUBLISH end a", ":1|"),
    ]);
    for channel in ["1__:new", "1__:copy_to", "2__:new", "0__:move_from", "2__:move_to", "end"] {
        let message = listener.reply();
        assert!(message.ends_with(&format!("{channel}|$1|a|")), "{channel}: {message}");
    }
}
