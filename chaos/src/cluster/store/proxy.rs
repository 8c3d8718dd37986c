//! A TCP proxy in front of an S3 server that speaks HTTP/1.1 without TLS. Each connection has two threads.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

const BUFFER_BYTES: usize = 256 << 10;

/// What the proxy does with requests. Responses always pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ProxyMode {
    /// Forwards them.
    #[default]
    Forward,
    /// Forwards each after this time.
    Delay(Duration),
    /// Closes their connections.
    Cut,
    /// Holds them until the mode changes, so that the server seems to hang.
    Hold,
    /// As `Hold`, but only for a PUT whose path contains this text.
    HoldPut(String),
}

/// A proxy on a free loopback port. Dropping it closes the port.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    mode_changed: Condvar,
    closed: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    mode: ProxyMode,
    held_put: Option<String>,
}

impl Proxy {
    /// Starts to forward connections to the first address of `server` that accepts them.
    ///
    /// # Errors
    /// No port is free.
    pub fn start(server: Vec<SocketAddr>) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let proxy = Self { address: listener.local_addr()?, shared: Arc::default() };
        let shared = Arc::clone(&proxy.shared);
        std::thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !shared.closed.load(Ordering::SeqCst)).flatten() {
                let (shared, server) = (Arc::clone(&shared), server.clone());
                std::thread::spawn(move || shared.serve(&client, &server));
            }
        });
        Ok(proxy)
    }

    /// The address for clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Changes the mode, also for open connections and held requests.
    pub fn set(&self, mode: ProxyMode) {
        *self.shared.state() = State { mode, held_put: None };
        self.shared.mode_changed.notify_all();
    }

    /// The path of a request that [`ProxyMode::HoldPut`] is holding.
    #[must_use]
    pub fn held_put(&self) -> Option<String> {
        self.shared.state().held_put.clone()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.set(ProxyMode::Cut);
        self.shared.closed.store(true, Ordering::SeqCst);
        // Wake the thread that accepts connections.
        let _ = TcpStream::connect(self.address);
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn serve(&self, client: &TcpStream, server: &[SocketAddr]) -> io::Result<()> {
        let server = &TcpStream::connect(server)?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        // Clients do not pipeline, so the first bytes after a response start a request.
        let answered = AtomicBool::new(true);
        let on_response = |_: &[u8]| {
            answered.store(true, Ordering::SeqCst);
            true
        };
        std::thread::scope(|scope| {
            scope.spawn(|| copy(server, client, on_response));
            copy(client, server, |bytes| !answered.swap(false, Ordering::SeqCst) || self.admit(bytes));
        });
        Ok(())
    }

    /// Waits as long as the mode demands, and returns whether to forward the request that starts with these bytes.
    fn admit(&self, request: &[u8]) -> bool {
        let put = request.strip_prefix(b"PUT ").and_then(|rest| rest.split(|byte| *byte == b' ').next());
        let put = put.map(|path| String::from_utf8_lossy(path).into_owned());
        let mut state = self.state();
        let delay = loop {
            match state.mode.clone() {
                ProxyMode::Cut => return false,
                ProxyMode::Hold => {}
                ProxyMode::HoldPut(text) if put.as_ref().is_some_and(|path| path.contains(&text)) => {
                    state.held_put.clone_from(&put);
                }
                ProxyMode::Forward | ProxyMode::HoldPut(_) => return true,
                ProxyMode::Delay(delay) => break delay,
            }
            self.mode_changed.wait(&mut state);
        };
        drop(state);
        std::thread::sleep(delay);
        true
    }
}

/// Copies until a side closes or `admit` refuses. Closing `to` then ends the opposite direction too.
fn copy(mut from: &TcpStream, mut to: &TcpStream, admit: impl Fn(&[u8]) -> bool) {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if !admit(&buffer[..length]) || to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn every_request_of_an_open_connection_is_delayed_or_cut() {
        let echo = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = Proxy::start(vec![echo.local_addr().unwrap()]).unwrap();
        std::thread::spawn(move || echo.accept().map(|(socket, _)| copy(&socket, &socket, |_| true)));
        let mut client = TcpStream::connect(proxy.address()).unwrap();
        let mut request = || client.write_all(b"x").and_then(|()| client.read_exact(&mut [0]));
        let (started, delay) = (Instant::now(), Duration::from_millis(20));
        proxy.set(ProxyMode::Delay(delay));
        (0..3).for_each(|_| request().unwrap());
        assert!(started.elapsed() >= delay * 3);
        proxy.set(ProxyMode::Cut);
        assert!(request().is_err());
    }
}
