//! What the callers send. The service returns the same.

use std::sync::LazyLock;

use anyhow::Result;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// All requests of plain bytes share this buffer.
static BUFFER: LazyLock<&[u8]> = LazyLock::new(|| vec![7; 1 << 20].leak());

/// About 250 B as JSON.
pub static ORDER: LazyLock<Order> = LazyLock::new(|| Order {
    id: 4_711_081_542,
    customer: "Ada Lovelace <ada@example.com>".to_owned(),
    is_express: true,
    items: (1..=4).map(Item::new).collect(),
});

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Payload {
    /// This many bytes.
    Bytes(usize),
    /// An [`Order`], which both sides encode and parse in each call.
    Json,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Order {
    id: u64,
    customer: String,
    is_express: bool,
    items: Vec<Item>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Item {
    article: String,
    count: u32,
    price: f64,
}

impl Item {
    fn new(count: u32) -> Self {
        Self { article: format!("tea-{count}"), count, price: f64::from(count) * 4.95 }
    }
}

impl Payload {
    pub fn request(self) -> Result<Bytes> {
        match self {
            Self::Bytes(len) => Ok(Bytes::from_static(&BUFFER[..len])),
            Self::Json => Ok(serde_json::to_vec(&*ORDER)?.into()),
        }
    }

    /// Does the work of a rival's service.
    pub fn respond(self, request: Bytes) -> Bytes {
        match self {
            Self::Bytes(_) => request,
            Self::Json => {
                let order: Order = serde_json::from_slice(&request).expect("an order arrives");
                serde_json::to_vec(&order).expect("JSON can represent an order").into()
            }
        }
    }

    /// Checks a response. Of a large one, it reads only the end, which costs next to nothing.
    pub fn check(self, response: &[u8]) -> Result<()> {
        match self {
            Self::Bytes(len) => assert_eq!(response[len - 64..], BUFFER[..64]),
            Self::Json => assert_eq!(serde_json::from_slice::<Order>(response)?, *ORDER),
        }
        Ok(())
    }
}
