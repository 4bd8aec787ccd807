//! Converts the schemas that `utoipa` derives to the form that client generators and strict validators need.
//!
//! - Objects and enums are named components. All other schemas are inlined.
//! - The fields of a flattened struct are merged into the enclosing object, instead of forming an `allOf`.
//! - Unsigned integers have the format `int64`, which all generators know, and the maximum of their type.
//! - The fields of a request are not nullable, and are required only if the server rejects their zero value (0, an
//!   empty string or an empty list).

use crate::input::FLATTEN_PREFIX;
use crate::{Schemas, collect_schemas};
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;
use utoipa::ToSchema;
use utoipa::openapi::Ref;

/// A type that has a schema. A function that takes this instead of a type parameter is compiled only once.
#[derive(Clone, Copy)]
pub struct TypeSchema {
    name: fn() -> Cow<'static, str>,
    collect: fn(&mut Schemas),
}

impl TypeSchema {
    /// Describes the type `T`.
    pub const fn of<T: ToSchema>() -> Self {
        Self { name: T::name, collect: collect_schemas::<T> }
    }

    /// Returns the name of the type's schema.
    pub fn name(self) -> Cow<'static, str> {
        (self.name)()
    }

    /// Returns the names of the fields of this request type.
    pub fn field_names(self) -> Vec<String> {
        let object = Components::default().expand(self, Usage::Request);
        object["properties"].as_object().into_iter().flat_map(Map::keys).cloned().collect()
    }
}

/// Whether a schema describes a part of a request or of a response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    Request,
    Response,
}

/// The schemas of a document.
#[derive(Default)]
pub struct Components {
    /// The schemas as `utoipa` derives them, by name.
    derived: BTreeMap<String, Value>,
    /// The converted schemas that the document refers to, as an object.
    pub named: Value,
}

impl Components {
    /// Returns the schema of `ty`, which is a reference if `ty` is an object or an enum.
    pub fn schema_of(&mut self, ty: TypeSchema, usage: Usage) -> Value {
        self.add(ty.collect);
        self.convert(json!(Ref::from_schema_name(ty.name())), usage)
    }

    /// Returns the schema of `ty` itself, without making it a named component.
    pub fn expand(&mut self, ty: TypeSchema, usage: Usage) -> Value {
        self.add(ty.collect);
        self.convert(self.derived[&*ty.name()].clone(), usage)
    }

    fn add(&mut self, collect: fn(&mut Schemas)) {
        let mut schemas = Vec::new();
        collect(&mut schemas);
        for (name, schema) in schemas {
            let previous = self.derived.insert(name.clone(), json!(schema));
            debug_assert!(previous.is_none_or(|p| p == self.derived[&name]), "two schemas have the name {name}");
        }
    }

    /// Returns the name and the converted target of `schema`, or `None` if `schema` is not a reference.
    fn follow(&mut self, schema: &Value, usage: Usage) -> Option<(String, Value)> {
        let name = schema["$ref"].as_str()?.rsplit('/').next()?;
        Some((name.to_owned(), self.convert(self.derived[name].clone(), usage)))
    }

    fn convert(&mut self, mut schema: Value, usage: Usage) -> Value {
        if let Some((name, mut target)) = self.follow(&schema, usage) {
            if target["type"] == "object" || target["enum"].is_array() || target["oneOf"].is_array() {
                if self.named[&name].is_null() {
                    self.named[&name] = target;
                }
                return schema;
            }
            if schema["description"].is_string() {
                target["description"] = schema["description"].take();
            }
            return target;
        }
        if schema["allOf"].is_array() || schema["properties"].is_object() {
            return self.convert_object(schema, usage);
        }
        for key in ["items", "additionalProperties"] {
            if let Some(child) = schema.get_mut(key).filter(|child| child.is_object()) {
                *child = self.convert(child.take(), usage);
            }
        }
        for alternative in schema.get_mut("oneOf").and_then(Value::as_array_mut).into_iter().flatten() {
            *alternative = self.convert(alternative.take(), usage);
        }
        if (schema["type"] == "integer" || schema["type"][0] == "integer") && schema["minimum"].is_number() {
            let format = std::mem::replace(&mut schema["format"], "int64".into());
            let bits = format.as_str().and_then(|name| name.strip_prefix('u')?.split_once("int")?.1.parse().ok());
            if let (Some(bits @ ..64_u32), true) = (bits, schema["maximum"].is_null()) {
                schema["maximum"] = ((1_u64 << bits) - 1).into();
            }
        }
        schema
    }

    fn convert_object(&mut self, mut schema: Value, usage: Usage) -> Value {
        let mut properties = Map::new();
        let mut required = Vec::new();
        let mut flattened = schema["allOf"].as_array().cloned().unwrap_or_default();
        for (name, mut field) in schema["properties"].as_object().cloned().unwrap_or_default() {
            if name.starts_with(FLATTEN_PREFIX) {
                flattened.push(field);
                continue;
            }
            let is_declared = schema["required"].as_array().is_some_and(|names| names.contains(&json!(name)));
            // A request field that is an `Option` is required only if it has `#[schema(required)]`.
            let is_as_declared = usage == Usage::Response || remove_null(&mut field);
            let field = self.convert(field, usage);
            let rejects_zero = ["minimum", "minLength", "minItems"].iter().any(|key| field[key].as_f64() >= Some(1.0));
            let is_required = if is_as_declared { is_declared } else { rejects_zero };
            required.extend(is_required.then(|| json!(name)));
            properties.insert(name, field);
        }
        for mut part in flattened {
            let is_optional = remove_null(&mut part);
            let part = self.follow(&part, usage).map_or_else(|| self.convert(part, usage), |(_, target)| target);
            properties.extend(part["properties"].as_object().cloned().unwrap_or_default());
            required.extend(part["required"].as_array().filter(|_| !is_optional).cloned().unwrap_or_default());
        }
        schema["type"] = json!("object");
        schema["properties"] = properties.into();
        schema["required"] = required.into();
        if let Value::Object(keywords) = &mut schema {
            keywords.retain(|key, value| key != "allOf" && *value != json!([]));
        }
        schema
    }
}

/// Replaces the schema of an `Option<T>` with that of `T`. Returns `false` if `schema` is not nullable.
fn remove_null(schema: &mut Value) -> bool {
    if schema["type"][1] == "null" {
        schema["type"] = schema["type"][0].take();
    } else if schema["oneOf"][1]["type"] == "null" {
        *schema = schema["oneOf"][0].take();
    } else {
        return false;
    }
    true
}
