//! A client of the booking service. It adds two seats, tries to book three, and then watches the
//! stock.
//!
//! ```sh
//! cargo run -p raft-service --example bookings -- --local 3
//! cargo run -p raft-service --example bookings_client -- http://127.0.0.1:808{1,2,3}
//! ```
//!
//! It uses only `raft-service-client` and `serde`.

use std::env;
use std::error::Error;

use serde::{Deserialize, Serialize};

// A client needs only the variants that it uses. A larger project shares these types with the
// service in a crate.
#[derive(Serialize, Deserialize)]
enum Command {
    Restock { item: String, count: u32 },
    Book { item: String, customer: String },
}

#[derive(Deserialize)]
enum Receipt {
    Restocked { stock: u64 },
    Booked { booking: String },
}

#[derive(Debug, Deserialize)]
enum Refusal {
    SoldOut,
}

#[derive(Serialize, Deserialize)]
enum Query {
    Stock { item: String },
}

#[derive(Deserialize)]
enum Answer {
    Stock(u64),
}

type Client = raft_service_client::Client<Command, Result<Receipt, Refusal>, Query, Answer>;

const ITEM: &str = "seat";

fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::new(env::args().skip(1))?;

    print_response(client.propose(&Command::Restock { item: ITEM.to_owned(), count: 2 })?);
    for customer in ["Ada", "Grace", "Edsger"] {
        let command = Command::Book { item: ITEM.to_owned(), customer: customer.to_owned() };
        // This books at most one seat, even if a server fails or a response is lost.
        print_response(client.propose(&command)?);
    }

    println!("Watching the stock. Run this program a second time to change it. Ctrl-C ends it.");
    for answer in client.watch(&Query::Stock { item: ITEM.to_owned() }) {
        let Answer::Stock(stock) = answer?;
        println!("in stock: {stock}");
    }
    Ok(())
}

fn print_response(response: Result<Receipt, Refusal>) {
    match response {
        Ok(Receipt::Restocked { stock }) => println!("restocked to {stock}"),
        Ok(Receipt::Booked { booking }) => println!("booked as {booking}"),
        Err(refusal) => println!("refused: {refusal:?}"),
    }
}
