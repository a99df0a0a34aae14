//! Restricts a loopback port to the user of this process, and to root.
//!
//! TCP has no `SO_PEERCRED`, so the owner of the client's socket is looked up in the kernel's table of connections.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use pitr_cluster::tls::{Security, ServerStream};

const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// A table that changes while it is read can skip a connection.
const ATTEMPTS: usize = 3;

/// Returns the settings of a plaintext port that refuses other users.
pub fn owner_only() -> Security {
    let own = rustix::process::geteuid().as_raw();
    Security::default().admitting(move |stream| match client_user(stream) {
        Some(user) if user == own || user == 0 => Ok(()),
        Some(user) => Err(format!(
            "it runs as the user {user}. To serve other users, specify certificates or `--insecure`"
        )),
        None => Err("cannot find its user in /proc/net/tcp".to_owned()),
    })
}

fn client_user(stream: &ServerStream) -> Option<u32> {
    let ServerStream::Plain(stream) = stream else {
        return None;
    };
    let ends = [stream.peer_addr().ok()?, stream.local_addr().ok()?];
    let mut tables = TABLES.iter().cycle().take(TABLES.len() * ATTEMPTS);
    tables.find_map(|path| owner(&fs::read_to_string(path).ok()?, ends))
}

/// Returns the user of the socket with this local and remote address.
fn owner(table: &str, ends: [SocketAddr; 2]) -> Option<u32> {
    let wanted = ends.map(|end| Some((end.ip().to_canonical(), end.port())));
    table.lines().find_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let [_, local, remote, _, _, _, _, user, _, inode, ..] = fields[..] else {
            return None;
        };
        // A socket that its process has closed has no inode, and shows root as its user.
        if inode == "0" || [local, remote].map(address) != wanted {
            return None;
        }
        user.parse().ok()
    })
}

/// Parses `0100007F:094B`. The address consists of 32-bit words in the byte order of the machine.
fn address(text: &str) -> Option<(IpAddr, u16)> {
    let (ip, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(ip.get(start..start + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some((ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_user_of_a_connection_is_found() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let own = rustix::process::geteuid().as_raw();
        assert_eq!(client_user(&ServerStream::Plain(stream)), Some(own));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn only_the_open_socket_of_the_client_counts() {
        let ends = ["127.0.0.1:40000", "127.0.0.1:2379"].map(|end| end.parse().unwrap());
        let row = |ends: &str, user: u32, inode: u32| {
            format!("0: {ends} 01 0:0 00:0 0 {user} 0 {inode} 1\n")
        };
        let server = row("0100007F:094B 0100007F:9C40", 1000, 7);
        let closed = row("0100007F:9C40 0100007F:094B", 0, 0);
        assert_eq!(owner(&(server.clone() + &closed), ends), None);

        for ip in ["0100007F", "0000000000000000FFFF00000100007F"] {
            let client = row(&format!("{ip}:9C40 {ip}:094B"), 65534, 8);
            assert_eq!(owner(&(server.clone() + &client), ends), Some(65534));
        }
    }
}
