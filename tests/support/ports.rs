//! Ports for servers that cannot choose one themselves and say which, or that need the same one
//! after a restart. Also ports at which nobody may listen.
//!
//! A port that the system gives out, and that is closed again for the server, may be gone when the
//! server opens it: other tests get ports from the system all the time. These ports lie outside of
//! the range from which the system chooses, and a lock keeps each of them for one test process.

use std::{
    fs::File,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::Range,
    os::unix::fs::MetadataExt,
    sync::Mutex,
};

/// Linux gives out ports from 32768 on.
const PORTS: Range<u16> = 10_000..32_000;

/// One locked file per port. The locks end with this process.
static TAKEN: Mutex<Vec<File>> = Mutex::new(Vec::new());

/// Returns a port that is free on all addresses, for TCP and UDP. Nobody else gets it while this
/// process runs.
pub fn free_port() -> u16 {
    let (listener, lock) = locked_listener(Ipv4Addr::UNSPECIFIED);
    TAKEN.lock().unwrap().push(lock);
    listener.local_addr().unwrap().port()
}

/// Listens at a free port of `address`. Nobody else gets the port until the returned file is
/// dropped, even after the listener is closed.
pub fn locked_listener(address: Ipv4Addr) -> (TcpListener, File) {
    // The files of another user would not be writable.
    let user = tempfile::tempfile().unwrap().metadata().unwrap().uid();
    let folder = std::env::temp_dir().join(format!("skein-test-ports-{user}"));
    std::fs::create_dir_all(&folder).unwrap();
    loop {
        let port = rand::random_range(PORTS);
        let file = File::create(folder.join(port.to_string())).unwrap();
        if file.try_lock().is_ok()
            && let Ok(listener) = TcpListener::bind((address, port))
            && UdpSocket::bind((address, port)).is_ok()
        {
            return (listener, file);
        }
    }
}
