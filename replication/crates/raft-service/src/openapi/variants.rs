//! Rewrites the schemas of enums into equivalent ones that tools can handle.
//!
//! - Each variant with fields gets a named schema. openapi-python-client derives the name of an
//!   inline object from its position, and drops the variants whose derived names clash.
//! - The variants without fields become one `enum`. If each were a separate `const`,
//!   openapi-python-client would decode only the first one.
//! - An alternative with several types becomes several alternatives, one per type, because the API
//!   fuzzer Schemathesis crashes on a list of types.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::SCHEMAS;

/// Rewrites the enums among these schemas. The variant `Book` of `Command` becomes the schema
/// `CommandBook`, and the variants without fields become `CommandName`.
pub(super) fn name_all(schemas: Map<String, Value>) -> Map<String, Value> {
    let mut named = NamedSchemas { taken: schemas.keys().cloned().collect(), schemas: Map::new() };
    for (name, mut schema) in schemas {
        for keyword in ["oneOf", "anyOf"] {
            if let Some(Value::Array(variants)) = schema.get_mut(keyword) {
                *variants = named.rewrite(&name, variants);
            }
        }
        named.schemas.insert(name, schema);
    }
    named.schemas
}

struct NamedSchemas {
    taken: BTreeSet<String>,
    schemas: Map<String, Value>,
}

impl NamedSchemas {
    fn rewrite(&mut self, enum_name: &str, variants: &[Value]) -> Vec<Value> {
        let (units, others): (Vec<_>, Vec<_>) =
            variants.iter().partition(|variant| !unit_names(variant).is_empty());
        let mut alternatives = Vec::new();
        for variant in others.into_iter().flat_map(split_types) {
            if variant["type"] == "object" {
                alternatives.push(self.add(&format!("{enum_name}{}", tag(&variant)), variant));
            } else {
                alternatives.push(variant);
            }
        }
        if !units.is_empty() {
            alternatives.push(self.add(&format!("{enum_name}Name"), merge_units(&units)));
        }
        alternatives
    }

    /// Adds a named schema, and returns a `$ref` to it. If the name is already taken, a number is
    /// appended to the name.
    fn add(&mut self, wanted_name: &str, schema: Value) -> Value {
        let mut name = wanted_name.to_owned();
        let mut number = 1;
        while !self.taken.insert(name.clone()) {
            number += 1;
            name = format!("{wanted_name}{number}");
        }
        let reference = json!({"$ref": format!("#{SCHEMAS}/{name}")});
        self.schemas.insert(name, schema);
        reference
    }
}

/// Returns the names of the unit variants that one alternative of an enum's schema allows. There
/// may be several, because schemars combines all undocumented unit variants into a single `enum`,
/// whereas each documented one gets its own `const`.
fn unit_names(variant: &Value) -> Vec<&str> {
    match &variant["enum"] {
        Value::Array(names) if variant["type"] == "string" => {
            names.iter().filter_map(Value::as_str).collect()
        }
        _ => Vec::from_iter(variant["const"].as_str()),
    }
}

fn merge_units(units: &[&Value]) -> Value {
    let names: Vec<_> = units.iter().flat_map(|unit| unit_names(unit)).collect();
    let describe = |unit: &&Value| {
        Some(format!("- `{}`: {}\n", unit["const"].as_str()?, unit["description"].as_str()?))
    };
    let description: String = units.iter().filter_map(describe).collect();
    json!({"type": "string", "enum": names, "description": description})
}

fn split_types(variant: &Value) -> Vec<Value> {
    let Value::Array(types) = &variant["type"] else {
        return vec![variant.clone()];
    };
    let with_type = |single: &Value| {
        let mut alternative = variant.clone();
        alternative["type"] = single.clone();
        alternative
    };
    types.iter().map(with_type).collect()
}

/// Derives the name of a variant from its schema, in upper camel case. The name is the value of the
/// tag field if the enum has one, and otherwise the first required property. If the schema has
/// neither, the name is `Variant`.
fn tag(variant: &Value) -> String {
    let mut properties = variant["properties"].as_object().into_iter().flatten();
    let internal_tag = properties.find_map(|(_, property)| property["const"].as_str());
    let tag = internal_tag.or(variant["required"][0].as_str()).unwrap_or("Variant");
    let words = tag.split(|letter: char| !letter.is_ascii_alphanumeric());
    let parts = words.filter_map(|word| word.split_at_checked(1));
    parts.map(|(initial, rest)| initial.to_ascii_uppercase() + rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrite(schemas: &Value) -> Map<String, Value> {
        name_all(schemas.as_object().unwrap().clone())
    }

    #[test]
    fn a_variant_is_named_by_its_tag_and_replaces_no_other_schema() {
        let external = json!({"type": "object", "required": ["Book"]});
        let internal = json!({"type": "object", "properties": {"op": {"const": "check-in"}}});
        let schemas =
            rewrite(&json!({"Command": {"oneOf": [external, internal]}, "CommandBook": true}));
        assert_eq!(schemas["CommandBook"], true);
        assert_eq!(schemas["CommandBook2"], external);
        assert_eq!(schemas["CommandCheckIn"], internal);
    }

    #[test]
    fn variants_without_fields_become_one_enum_that_keeps_their_descriptions() {
        let plain = json!({"type": "string", "enum": ["Full", "Late"]});
        let described = json!({"type": "string", "const": "Gone", "description": "Start again."});
        let schemas = rewrite(&json!({"Refusal": {"oneOf": [plain, described]}}));
        assert_eq!(
            schemas["Refusal"],
            json!({"oneOf": [{"$ref": "#/components/schemas/RefusalName"}]})
        );
        assert_eq!(schemas["RefusalName"]["enum"], json!(["Full", "Late", "Gone"]));
        assert_eq!(schemas["RefusalName"]["description"], "- `Gone`: Start again.\n");
    }

    #[test]
    fn each_alternative_has_one_type() {
        let schemas = rewrite(&json!({"Answer": {"anyOf": [{"type": ["string", "null"]}]}}));
        assert_eq!(schemas["Answer"], json!({"anyOf": [{"type": "string"}, {"type": "null"}]}));
    }
}
