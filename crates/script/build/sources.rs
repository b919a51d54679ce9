//! Finds Lua's sources in the `lua-src` crate, which has no function that returns their path.

use crate::Result;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const LUA_DIRECTORY: &str = "lua-5.1.5";

/// Asks Cargo for the directory, so that mirrors and vendored dependencies work too.
///
/// The query is about a package in `scratch` that depends only on `lua-src`. A query about the workspace would
/// download the dependencies of all tests.
pub(crate) fn locate(scratch: &Path) -> Result<PathBuf> {
    let manifest = write_package(scratch)?;

    // The lock file lets Cargo select a yanked version. But a build that ignores it, as `cargo install` does,
    // may have downloaded other versions than it names.
    let lock = scratch.join("Cargo.lock");
    fs::write(&lock, fs::read("../../Cargo.lock")?)?;
    let metadata = read_metadata(&manifest).or_else(|_| {
        fs::remove_file(&lock)?;
        read_metadata(&manifest)
    })?;

    // A JSON library would be compiled a second time, for this one field.
    metadata
        .split(r#""manifest_path":""#)
        .skip(1)
        .filter_map(|rest| rest.split('"').next())
        .map(|manifest| Path::new(manifest).with_file_name(LUA_DIRECTORY))
        .find(|directory| directory.is_dir())
        .ok_or_else(|| format!("lua-src has no directory {LUA_DIRECTORY}").into())
}

/// Returns the path of the package's manifest.
fn write_package(directory: &Path) -> Result<PathBuf> {
    let dependency = include_str!("../Cargo.toml")
        .lines()
        .find(|line| line.starts_with("lua-src ="))
        .ok_or("lua-src is not a dependency")?;
    let text = format!(
        "[workspace]\n\
         [package]\nname = 'locator'\nedition = '2024'\n\
         [lib]\npath = 'unused.rs'\n\
         [dependencies]\n{dependency}\n"
    );

    let manifest = directory.join("Cargo.toml");
    fs::create_dir_all(directory)?;
    fs::write(&manifest, text)?;
    Ok(manifest)
}

fn read_metadata(manifest: &Path) -> Result<String> {
    let output = Command::new(env::var("CARGO")?)
        .args(["metadata", "--offline", "--format-version", "1", "--filter-platform", &env::var("HOST")?])
        .arg("--manifest-path")
        .arg(manifest)
        .output()?;

    if !output.status.success() {
        return Err(format!("cannot locate lua-src: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
