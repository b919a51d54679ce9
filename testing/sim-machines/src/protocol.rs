//! The messages between the world and the library that is preloaded into its processes.
//!
//! They travel over a Unix socket, which is the standard input of the process. The world sends one [`Launch`], and
//! then each [`Turn`] is answered by one [`Report`]. Times are measured from the start of the simulation.

use crate::stream::Packet;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;

/// The Unix time at which every simulation starts: the beginning of 2027.
pub const EPOCH: Duration = Duration::from_secs(1_798_761_600);

/// The directory for files that were deleted, but would return after a power loss.
pub const DELETED_FILES: &str = "deleted";

/// This directory exists only for simulated processes.
pub const SIMULATION: &str = "/proc/simulation";

/// A process reports that it has reached a point of its code by looking up a name in this directory. Here and in
/// [`MUTATIONS`], a name may end with a semicolon.
pub const REACHED: &str = "/proc/simulation/reached/";

/// This directory contains the names in [`Launch::mutations`].
pub const MUTATIONS: &str = "/proc/simulation/mutations/";

/// A process fails an assertion if it finds the name of that place in this directory. See [`Conditions::panics`].
pub const PANICS: &str = "/proc/simulation/panics/";

const TYPICAL_FRAME_BYTES: usize = 1_000;

/// Identifies a TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConnectionId {
    /// The process that has opened it, or 0 for the world itself.
    pub process: u32,
    /// Counts the connections of that process.
    pub serial: u32,
}

/// The properties of a process that never change.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Launch {
    /// Determines the scheduling of threads, and all random bytes.
    pub seed: u64,
    /// The number of the process in its world.
    pub process: u32,
    /// The address of its machine.
    pub address: Ipv4Addr,
    /// Changes whenever the machine is switched on.
    pub boot_id: u64,
    /// The monotonic clock at the start of the simulation, which is negative if the machine was booted later.
    pub monotonic_origin_nanos: i64,
    /// How its threads are scheduled.
    pub scheduling: Scheduling,
    /// The bytes that a connection buffers in each direction.
    pub window_bytes: usize,
    /// The bugs that the program is to switch on.
    pub mutations: Vec<String>,
}

/// How the threads of a process are scheduled.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Scheduling {
    /// The number of cores that the process is told about.
    pub cores: usize,
    /// The probability that another thread runs first at a system call or a reading of the clock.
    pub preemption: f64,
    /// The probability that a thread loses its core there, for up to `stall_max`.
    pub stall: f64,
    /// See `stall`.
    pub stall_max: Duration,
}

/// The properties of a machine that faults change.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Conditions {
    /// The error of the wall clock.
    pub clock_offset_millis: i64,
    /// The typical duration of a sync.
    pub sync_time: Duration,
    /// The probability that a read misses the page cache.
    pub cache_miss: f64,
    /// Syncs of the files whose path contains this text wait until it changes.
    pub hung_syncs: Option<String>,
    /// Syncs of the files whose path contains this text fail with `EIO`.
    pub failing_syncs: Option<String>,
    /// A thread that reaches a point whose name begins with this text is suspended for up to this long.
    pub stalled_points: Option<(String, Duration)>,
    /// A name in [`PANICS`], and the probability that a lookup finds it.
    pub panics: Option<(String, f64)>,
}

/// Lets a process run.
#[derive(Debug, Serialize, Deserialize)]
pub struct Turn {
    /// The present time.
    pub now: Duration,
    /// Whether the turn ends as soon as the process reaches a point; see [`REACHED`].
    pub stops_at_points: bool,
    /// What has happened since the last turn.
    pub inputs: Vec<Input>,
}

/// Something that happens to a process.
#[derive(Debug, Serialize, Deserialize)]
pub enum Input {
    /// A connection has arrived.
    Incoming {
        /// The new connection.
        connection: ConnectionId,
        /// The port on which the process listens.
        port: u16,
        /// The machine that has opened it.
        from: Ipv4Addr,
    },
    /// The other end of a connection has sent this.
    Packet(ConnectionId, Packet),
    /// A signal, by its number.
    Signal(i32),
    /// The conditions of the machine have changed.
    Conditions(Conditions),
    /// The disk now has this much free space.
    FreeBytes(u64),
}

/// The result of a turn.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    /// The time at which the turn has ended.
    pub now: Duration,
    /// What the process has done.
    pub effects: Vec<Effect>,
    /// The free space of the disk.
    pub free_bytes: u64,
    /// What it does next.
    pub next: Next,
}

/// What a process does after a turn.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Next {
    /// It waits for an input, or until the time if there is one.
    Wait(Option<Duration>),
    /// It ends.
    Exit,
    /// It ends, and is to be started again because it has tried to execute itself.
    Restart,
}

/// Something that a process has done.
#[derive(Debug, Serialize, Deserialize)]
pub enum Effect {
    /// It accepts connections on this port.
    Listen(u16),
    /// It no longer accepts them.
    StopListening(u16),
    /// It has opened a connection.
    Connect(ConnectionId, SocketAddrV4),
    /// It has sent this over a connection.
    Packet(ConnectionId, Packet),
    /// It has closed its end of a connection.
    Close(ConnectionId),
    /// It has written to its standard output or standard error.
    Output(#[serde(with = "serde_bytes")] Vec<u8>),
    /// It has looked up this name in [`REACHED`].
    Reached(String),
    /// At this time it has changed a directory.
    Name(Duration, NameChange),
    /// At this time it has changed the contents or the size of a file.
    Data(Duration, DataChange),
    /// It has completed a sync that began at this time.
    Synced(Duration, Synced),
}

/// A change to a directory, with what is needed to undo it. Paths are relative to the world's directory.
#[derive(Debug, Serialize, Deserialize)]
pub struct NameChange {
    /// The name that was created, replaced or removed.
    pub path: PathBuf,
    /// What was done to it.
    pub kind: NameChangeKind,
    /// A link in [`DELETED_FILES`] to the file that had this name before.
    pub previous: Option<PathBuf>,
}

/// See [`NameChange`].
#[derive(Debug, Serialize, Deserialize)]
pub enum NameChangeKind {
    /// A file was created, with this inode.
    Created(u64),
    /// A hard link was created.
    Linked,
    /// The file or directory with this path was renamed.
    RenamedFrom(PathBuf),
    /// A file was removed.
    Removed,
    /// A directory was created.
    DirectoryCreated,
    /// A directory was removed.
    DirectoryRemoved,
}

/// A change to a file, with what is needed to undo it.
#[derive(Debug, Serialize, Deserialize)]
pub struct DataChange {
    /// The file.
    pub inode: u64,
    /// The size that it had before.
    pub old_size: u64,
    /// The start of the range that was overwritten or cut off.
    pub offset: u64,
    /// The length of that range.
    pub length: u64,
    /// The previous contents of that range, without trailing zeros.
    #[serde(with = "serde_bytes")]
    pub old_bytes: Vec<u8>,
}

/// What a sync has made durable.
#[derive(Debug, Serialize, Deserialize)]
pub enum Synced {
    /// The contents of the file with this inode.
    File(u64),
    /// The names in this directory.
    Directory(PathBuf),
}

/// Writes one message with a single system call.
pub fn send(mut channel: impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut frame = Vec::with_capacity(TYPICAL_FRAME_BYTES);
    frame.extend([0; 4]);
    postcard::to_extend(message, &mut frame).map_err(io::Error::other)?;
    let length = u32::try_from(frame.len() - 4).map_err(io::Error::other)?;
    frame[..4].copy_from_slice(&length.to_le_bytes());
    channel.write_all(&frame)
}

/// Reads one message.
pub fn receive<T: DeserializeOwned>(mut channel: impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    channel.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_le_bytes(length) as usize];
    channel.read_exact(&mut frame)?;
    postcard::from_bytes(&frame).map_err(io::Error::other)
}
