//! Three rate limiters. Each takes the key of a user, and the time in milliseconds.

/// A kind of rate limiter.
#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Limiter {
    /// A token bucket in a hash.
    Bucket,
    /// A counter for each fixed window.
    Counter,
    /// A sliding window in a sorted set.
    Window,
}

const BUCKET: &str = "
local now, capacity, per_ms = tonumber(ARGV[1]), 100, 0.05
local state = redis.call('HMGET', KEYS[1], 'tokens', 'at')
local tokens = math.min(capacity, (tonumber(state[1]) or capacity) + math.max(0, now - (tonumber(state[2]) or now)) * per_ms)
local allowed = tokens >= 1
if allowed then tokens = tokens - 1 end
redis.call('HSET', KEYS[1], 'tokens', tokens, 'at', now)
redis.call('PEXPIRE', KEYS[1], 600000)
return {allowed and 1 or 0, math.floor(tokens)}";

const COUNTER: &str = "
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end
return {count, redis.call('PTTL', KEYS[1])}";

const WINDOW: &str = "
local now = tonumber(ARGV[1])
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - 1000)
local count = redis.call('ZCARD', KEYS[1])
if count >= 20 then return 0 end
redis.call('ZADD', KEYS[1], now, now .. '-' .. count)
redis.call('PEXPIRE', KEYS[1], 60000)
return 1";

impl Limiter {
    pub(crate) fn script(self) -> &'static str {
        match self {
            Limiter::Bucket => BUCKET,
            Limiter::Counter => COUNTER,
            Limiter::Window => WINDOW,
        }
    }
}
