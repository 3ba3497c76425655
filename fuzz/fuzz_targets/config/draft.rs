//! Generates JSON that is nearly a valid configuration.

use std::net::{Ipv4Addr, Ipv6Addr};

use arbitrary::{Result, Unstructured};
use raft_cluster::PublicKey;
use serde_json::{Map, Value, json};

type Generator = fn(&mut Unstructured<'_>) -> Result<Value>;

pub fn generate(input: &mut Unstructured<'_>) -> Result<Value> {
    object(input, &[("object", cluster)], &[])
}

fn cluster(input: &mut Unstructured<'_>) -> Result<Value> {
    let servers = list(input, server)?;
    let error: i8 = if is_rare(input)? { input.arbitrary()? } else { 0 };
    let mut cluster = object(input, &[], &[("cluster", any), ("Cluster", any)])?;
    cluster[any_case(input, "total")?] = json!(servers.len() as i64 + i64::from(error));
    cluster[any_case(input, "Servers")?] = json!(servers);
    Ok(cluster)
}

fn server(input: &mut Unstructured<'_>) -> Result<Value> {
    let pid: Generator = |input| input.arbitrary::<u8>().map(Value::from);
    let optional = [("MyPid", pid), ("public_key", keys), ("info", any)];
    object(input, &[("mypid", pid), ("url", url)], &optional)
}

fn keys(input: &mut Unstructured<'_>) -> Result<Value> {
    let key: Generator = |input| Ok(PublicKey::from_bytes(input.arbitrary()?).to_string().into());
    if input.arbitrary()? { list(input, key).map(Value::from) } else { key(input) }
}

fn url(input: &mut Unstructured<'_>) -> Result<Value> {
    let host = match input.choose_index(6)? {
        0 => "127.0.0.1".to_owned(),
        1 => "*".to_owned(),
        2 => input.arbitrary()?,
        3 => input.arbitrary::<Ipv4Addr>()?.to_string(),
        4 => {
            let (open, close) = input.choose(&[("[", "]"), ("[", ""), ("", "")])?;
            let (address, zone): (Ipv6Addr, Option<&str>) = input.arbitrary()?;
            let zone = zone.map(|zone| format!("%{zone}")).unwrap_or_default();
            format!("{open}{address}{zone}{close}")
        }
        _ => return Ok(format!("ipc:///{}", input.arbitrary::<&str>()?).into()),
    };
    let scheme = input.choose(&["", "tcp://", "TCP://", "udp://"])?;
    let port =
        if is_rare(input)? { input.arbitrary()? } else { Some(input.int_in_range(0..=70_000)?) };
    let port = port.map(|port: u64| format!(":{port}"));
    Ok(format!("{scheme}{host}{}", port.unwrap_or_default()).into())
}

/// Generates an object with all `required` fields and some `optional` ones.
fn object(
    input: &mut Unstructured<'_>,
    required: &[(&str, Generator)],
    optional: &[(&str, Generator)],
) -> Result<Value> {
    let mut object = Map::new();
    for (index, (name, value)) in required.iter().chain(optional).enumerate() {
        if index < required.len() || input.arbitrary()? {
            object.insert(any_case(input, name)?, usually(input, *value)?);
        }
    }
    Ok(object.into())
}

fn list(input: &mut Unstructured<'_>, element: Generator) -> Result<Vec<Value>> {
    (0..input.choose_index(8)?).map(|_| usually(input, element)).collect()
}

/// Generates the `expected` value, or rarely one of any type.
fn usually(input: &mut Unstructured<'_>, expected: Generator) -> Result<Value> {
    if is_rare(input)? { any(input) } else { expected(input) }
}

fn any(input: &mut Unstructured<'_>) -> Result<Value> {
    Ok(match input.choose_index(7)? {
        0 => Value::Null,
        1 => input.arbitrary::<bool>()?.into(),
        2 => input.arbitrary::<i64>()?.into(),
        3 => input.arbitrary::<f64>()?.into(),
        4 => input.arbitrary::<&str>()?.into(),
        5 => input.arbitrary::<Vec<u8>>()?.into(),
        _ => input.arbitrary::<Vec<(&str, f64)>>()?.into_iter().collect(),
    })
}

fn any_case(input: &mut Unstructured<'_>, name: &str) -> Result<String> {
    input.choose_iter([name.to_owned(), name.to_uppercase(), name.to_lowercase()])
}

fn is_rare(input: &mut Unstructured<'_>) -> Result<bool> {
    Ok(input.arbitrary::<u8>()? >= 240)
}
