//! Minimal DNS client over UDP, which asks for the addresses of services.

use std::net::{Ipv4Addr, SocketAddr};

use bytes::{Buf, BufMut};
use tokio::net::UdpSocket;

use crate::{BenchResult, paired::ensure};

/// Addresses in a response without EDNS, on both sides.
const ADDRESSES: u16 = 3;
/// The flag of a response, and the bits of its code.
const IS_RESPONSE: u16 = 0x8000;
const CODE: u16 = 0x000f;

pub(crate) struct Resolver {
    socket: UdpSocket,
    question: Vec<u8>,
}

impl Resolver {
    pub(crate) async fn open(server: SocketAddr) -> BenchResult<Self> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        socket.connect(server).await?;
        Ok(Self { socket, question: Vec::new() })
    }

    /// Asks once. The response must have the question's id, no error, and all addresses that fit.
    pub(crate) async fn ask(&mut self, service: &str, number: usize) -> BenchResult {
        let (id, question) = (u16::try_from(number % (1 << 16))?, &mut self.question);
        question.clear();
        // No flags, one question, and no records.
        for field in [id, 0, 1, 0, 0, 0] {
            question.put_u16(field);
        }
        for label in [service, "service", "consul", ""] {
            question.put_u8(label.len().try_into()?);
            question.put_slice(label.as_bytes());
        }
        // Type A, class IN.
        question.put_slice(&[0, 1, 0, 1]);
        self.socket.send(&self.question).await?;
        let mut response = [0; 512];
        let length = self.socket.recv(&mut response).await?;
        let mut header = &response[..];
        let [answered, flags, _questions, answers] = [(); 4].map(|()| header.get_u16());
        let is_right = (answered, flags & (IS_RESPONSE | CODE), answers) == (id, IS_RESPONSE, ADDRESSES);
        ensure(is_right, || format!("question {id} got {:?}", &response[..length]))
    }
}
