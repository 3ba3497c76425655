//! The simulation finds the commands and responses that their encoding changes.

use std::collections::HashSet;

use serde_json::{Value, json};

use super::*;

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Register {
        #[serde(default, skip_serializing)]
        password: String,
    },
    Pay(Account),
    Tag(HashSet<u8>),
    Replace(Value),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Account {
    Customer(u32),
    Supplier(u32),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Documents(Vec<Value>);

impl StateMachine for Documents {
    type Command = Command;
    type Response = Option<Value>;

    fn apply(&mut self, command: Command, _: &Entry) -> Option<Value> {
        let Command::Replace(document) = command else { return None };
        let previous = self.0.pop();
        self.0.push(document);
        previous
    }
}

fn run(command: fn() -> Command) -> Result<(), Failure> {
    Simulation::new(Documents::default, move |_, _| command()).seeds(0..5).entries(20).run()
}

#[track_caller]
fn assert_reports(command: fn() -> Command, details: &str) {
    let failure = run(command).unwrap_err();
    assert_eq!(failure.check, Check::Encoding.to_string());
    assert!(failure.details.contains(details), "{failure}");
}

#[test]
fn finds_a_field_that_is_not_encoded() {
    let register = || Command::Register { password: "secret".to_owned() };
    assert_reports(register, r#"+ Register > password: """#);
}

#[test]
fn finds_a_variant_that_decodes_as_another() {
    assert_reports(|| Command::Pay(Account::Supplier(7)), "+ Pay > Customer > 7");
}

#[test]
fn finds_a_response_of_some_null_although_the_generator_sends_no_null() {
    assert_reports(|| Command::Replace(json!(1)), "Some(Null): it decodes as another value");
}

#[test]
fn finds_a_response_that_decodes_as_another() {
    let finding = effect::Response::new(&Account::Supplier(7)).unwrap_err();
    assert_eq!(finding.check, Check::Encoding);
}

#[test]
fn the_order_of_a_set_is_no_change() {
    run(|| Command::Tag((0..8).collect())).unwrap();
}
