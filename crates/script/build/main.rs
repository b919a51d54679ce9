//! Builds Lua 5.1 with our corrections. See `docs/decisions/091-lua-is-built-with-corrections.md`.

mod corrections;
mod sources;

use corrections::CORRECTIONS;
use std::path::{Path, PathBuf};
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> Result<()> {
    println!("cargo::rerun-if-changed=build");

    let output = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let original = sources::locate(&output.join("locator"))?;
    let corrected = output.join("lua");
    let files = copy_files(&original, &corrected)?;

    for correction in CORRECTIONS {
        correction.apply(&corrected)?;
    }
    compile(&files)
}

/// Returns the paths of the copies, sorted so that builds are reproducible.
fn copy_files(from: &Path, to: &Path) -> Result<Vec<PathBuf>> {
    fs::create_dir_all(to)?;

    let mut copies = Vec::new();
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        // `fs::copy` would keep the permissions of a read-only original.
        fs::write(&copy, fs::read(entry.path())?)?;
        copies.push(copy);
    }

    copies.sort();
    Ok(copies)
}

fn compile(files: &[PathBuf]) -> Result<()> {
    let mut build = cc::Build::new();
    build.files(files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "c")));
    build.warnings(false);
    // Tests must see what the optimiser does to Lua in a release.
    build.opt_level(3);

    if env::var_os("CARGO_CFG_UNIX").is_some() {
        build.define("LUA_USE_POSIX", None);
    }
    if cfg!(debug_assertions) {
        build.define("LUA_USE_APICHECK", None);
    }

    // The bounds checks of `unpack` and of table indexes assume that signed integers wrap around. Without this
    // flag, the optimiser may remove them (CVE-2025-46817).
    build.flag("-fwrapv");

    // The linker reads this crate before mlua, and would skip the objects that only mlua uses.
    build.link_lib_modifier("+whole-archive");
    Ok(build.try_compile("kvorum_lua")?)
}
