//! The Lua table `os`. As in Redis, its only function is `clock`.

use crate::host::with_host;
use crate::library::Library;

pub(crate) fn open(library: &Library<'_>) -> mlua::Result<()> {
    library.function("clock", |_, _| Ok(with_host(|host| host.cpu_time()).unwrap_or_default().as_secs_f64()))
}
