//! A JSON Schema as a graph with `$ref` resolved and the differences between drafts removed.

use std::collections::{BTreeMap, HashMap, HashSet};

use jsonschema::{Draft, Registry};
use serde_json::{Map, Value};

use crate::error::SchemaError;
use crate::limits::MAX_ELEMENTS;

/// The URI of the schema itself, against which relative references are resolved.
pub(super) const BASE_URI: &str = "registry:///";

/// Maximum length of a chain of subschemas that apply to the same value, through `$ref`, `allOf` and the like.
const MAX_CHAIN_LENGTH: usize = 100;
/// Maximum number of subschemas that apply to one value, counting each path to them.
const MAX_EXPANSION: usize = 100_000;
/// Maximum number of subschemas that the library compiles, counting each path of resources that leads to one.
const MAX_COMPILATIONS: usize = 2 * MAX_ELEMENTS;
const MAX_PATTERNS: usize = 1000;
/// The memory that the compiled patterns of one schema share.
const PATTERN_BYTES: usize = 64 << 20;

/// Keywords that constrain a value and contain no subschema.
const ASSERTIONS: [&str; 21] = [
    "type",
    "enum",
    "const",
    "minimum",
    "maximum",
    "exclusiveMinimum",
    "exclusiveMaximum",
    "multipleOf",
    "minLength",
    "maxLength",
    "pattern",
    "format",
    "minItems",
    "maxItems",
    "uniqueItems",
    "minProperties",
    "maxProperties",
    "required",
    "contentEncoding",
    "contentMediaType",
    "$recursiveAnchor",
];

/// Groups of keywords that each become a node of their own, so that the comparison can treat them as a unit.
const GROUPS: [&[&str]; 8] = [
    &["anyOf"],
    &["oneOf"],
    &["not"],
    &["if", "then", "else"],
    &["contains", "minContains", "maxContains"],
    &["dependencies"],
    &["dependentRequired"],
    &["dependentSchemas"],
];

/// Keywords whose subschemas apply to a part of the value instead of the value itself.
pub(super) const DESCENDING: [&str; 9] = [
    "properties",
    "patternProperties",
    "additionalProperties",
    "propertyNames",
    "prefixItems",
    "items",
    "contains",
    "unevaluatedProperties",
    "unevaluatedItems",
];

pub(super) type NodeId = usize;

/// A subschema. Annotations, such as `title`, and keywords that its draft does not define are omitted.
#[derive(Default)]
pub(super) struct Node {
    pub(super) is_false: bool,
    pub(super) has_default: bool,
    /// Identifies the document, or the subschema with an `$id`, that contains the node. `None` for a group.
    resource: Option<usize>,
    pub(super) assertions: Map<String, Value>,
    /// Subschemas by keyword, then by property name or [`index_key`]. `allOf` includes `$ref` and the [`GROUPS`].
    pub(super) children: BTreeMap<&'static str, BTreeMap<String, NodeId>>,
}

impl Node {
    pub(super) fn named(&self, keyword: &str) -> impl Iterator<Item = (&String, NodeId)> + use<'_> {
        self.children.get(keyword).into_iter().flatten().map(|(name, &id)| (name, id))
    }

    pub(super) fn list(&self, keyword: &str) -> impl Iterator<Item = NodeId> + use<'_> {
        self.named(keyword).map(|(_, id)| id)
    }

    pub(super) fn child(&self, keyword: &str, key: &str) -> Option<NodeId> {
        self.children.get(keyword)?.get(key).copied()
    }

    /// `anyOf` or `oneOf`, if this node is such a group.
    pub(super) fn union_keyword(&self) -> Option<&'static str> {
        ["anyOf", "oneOf"].into_iter().find(|keyword| self.children.contains_key(keyword))
    }

    fn push(&mut self, keyword: &'static str, id: NodeId) {
        let list = self.children.entry(keyword).or_default();
        list.insert(index_key(list.len()), id);
    }
}

/// The key of a subschema in a list, which sorts like the index.
pub(super) fn index_key(index: usize) -> String {
    format!("{index:06}")
}

/// Node 0 is the root.
pub(super) struct SchemaGraph {
    pub(super) nodes: Vec<Node>,
    /// The memory that one compiled pattern may use.
    pub(super) pattern_size_limit: usize,
}

/// Assigns ids to subschemas, which are identified by their address.
#[derive(Default)]
struct Builder<'a> {
    nodes: Vec<Node>,
    ids: HashMap<*const Value, NodeId>,
    /// Subschemas that have an id and still need their node.
    discovered: Vec<(NodeId, &'a Value)>,
}

impl SchemaGraph {
    /// Builds the graph of the document at [`BASE_URI`], and rejects it if validation could be unbounded.
    pub(super) fn build(registry: &Registry<'_>) -> Result<Self, SchemaError> {
        let invalid = |error: jsonschema::ReferencingError| {
            SchemaError::invalid(error.to_string().replace(BASE_URI, ""))
        };
        let base = jsonschema::uri::from_str(BASE_URI).map_err(invalid)?;
        let (root, resolver, draft) = registry.resolver(base).lookup("").map_err(invalid)?.into_inner();
        let mut builder = Builder::default();
        builder.id_of(root);
        builder.discovered.clear();
        let mut resources = HashMap::new();
        let mut pending = vec![(
            0,
            root,
            resolver.in_subresource(draft.create_resource_ref(root)).map_err(invalid)?,
            draft,
        )];
        while let Some((id, schema, resolver, draft)) = pending.pop() {
            if builder.ids.len() > MAX_ELEMENTS {
                return Err(SchemaError::more_than(MAX_ELEMENTS, "subschemas"));
            }
            let draft = draft.detect(schema);
            // Before draft 2019-09, `$ref` replaces the other keywords.
            let is_replaced = schema.get("$ref").is_some()
                && matches!(draft, Draft::Draft4 | Draft::Draft6 | Draft::Draft7);
            let mut node = if is_replaced { Node::default() } else { builder.convert(schema, draft) };
            for (id, child) in builder.discovered.drain(..) {
                let resolver = resolver.in_subresource(draft.create_resource_ref(child)).map_err(invalid)?;
                pending.push((id, child, resolver, draft));
            }
            for keyword in ["$ref", "$dynamicRef", "$recursiveRef"] {
                let reference =
                    schema.get(keyword).and_then(Value::as_str).filter(|_| draft.is_known_keyword(keyword));
                let Some(reference) = reference else { continue };
                let (target, resolver, draft) = resolver.lookup(reference).map_err(invalid)?.into_inner();
                node.push(if keyword == "$ref" { "allOf" } else { keyword }, builder.id_of(target));
                pending.extend(builder.discovered.pop().map(|(id, _)| (id, target, resolver, draft)));
            }
            node.has_default = schema.get("default").is_some();
            let next_resource = resources.len();
            node.resource = Some(*resources.entry(resolver.base_uri()).or_insert(next_resource));
            builder.nodes[id] = node;
        }
        let nodes = builder.nodes;
        let mut expansions = vec![None; nodes.len()];
        (0..nodes.len()).try_for_each(|id| expand(&nodes, id, 0, &mut expansions).map(drop))?;
        Compilations {
            nodes: &nodes,
            seen: HashSet::new(),
            in_progress: HashSet::new(),
            paths: HashMap::new(),
        }
        .visit(0, 0, 0)?;
        Ok(Self { pattern_size_limit: pattern_size_limit(&nodes)?, nodes })
    }
}

impl<'a> Builder<'a> {
    fn id_of(&mut self, schema: &'a Value) -> NodeId {
        *self.ids.entry(schema).or_insert_with(|| {
            self.discovered.push((self.nodes.len(), schema));
            self.nodes.push(Node::default());
            self.nodes.len() - 1
        })
    }

    fn convert(&mut self, schema: &'a Value, draft: Draft) -> Node {
        let get = |keyword: &str| schema.get(keyword).filter(|_| draft.is_known_keyword(keyword));
        let mut node = Node { is_false: schema == false, ..Node::default() };
        node.assertions.extend(
            ASSERTIONS.iter().filter_map(|&keyword| Some((keyword.to_owned(), get(keyword)?.clone()))),
        );
        // In draft 4, an exclusive bound is a flag on the inclusive one.
        for (flag, bound) in [("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")] {
            if let (Some(Value::Bool(true)), Some(bound)) = (get(flag), get(bound)) {
                node.assertions.insert(flag.to_owned(), bound.clone());
            }
        }
        for keyword in DESCENDING.into_iter().chain(["allOf"]).filter(|&keyword| keyword != "contains") {
            match (keyword, get(keyword)) {
                // Before draft 2020-12, an array in `items` describes a tuple.
                ("items", Some(tuple @ Value::Array(_))) => {
                    self.add_keyword(&mut node, "prefixItems", tuple);
                    get("additionalItems")
                        .into_iter()
                        .for_each(|rest| self.add_keyword(&mut node, "items", rest));
                }
                (_, Some(value)) => self.add_keyword(&mut node, keyword, value),
                _ => {}
            }
        }
        for keywords in GROUPS.into_iter().filter(|keywords| get(keywords[0]).is_some()) {
            let mut group = Node::default();
            for &keyword in keywords {
                get(keyword).into_iter().for_each(|value| self.add_keyword(&mut group, keyword, value));
            }
            node.push("allOf", self.nodes.len());
            self.nodes.push(group);
        }
        node
    }

    fn add_keyword(&mut self, node: &mut Node, keyword: &'static str, value: &'a Value) {
        let is_map = keyword.starts_with("dependen") || matches!(keyword, "properties" | "patternProperties");
        match value {
            Value::Object(members) if is_map => {
                for (name, member) in members {
                    if member.is_array() {
                        node.assertions.entry(keyword).or_insert(Value::Null)[name] = member.clone();
                    } else {
                        node.children.entry(keyword).or_default().insert(name.clone(), self.id_of(member));
                    }
                }
            }
            Value::Array(items) => items.iter().for_each(|item| node.push(keyword, self.id_of(item))),
            Value::Object(_) | Value::Bool(_) => node.push(keyword, self.id_of(value)),
            _ => drop(node.assertions.insert(keyword.to_owned(), value.clone())),
        }
    }
}

/// Returns the number of subschemas that apply to the same value as node `id`, and their longest chain.
fn expand(
    nodes: &[Node],
    id: NodeId,
    depth: usize,
    expansions: &mut [Option<(usize, usize)>],
) -> Result<(usize, usize), SchemaError> {
    // A group is part of its parent, not a subschema.
    let own = usize::from(nodes[id].resource.is_some());
    let (mut count, mut chain) = expansions[id].unwrap_or((own, own));
    if depth + chain > MAX_CHAIN_LENGTH {
        return Err(SchemaError::invalid(format_args!(
            "`$ref` forms a cycle, or a chain of more than {MAX_CHAIN_LENGTH} subschemas, that never descends \
             into a property or an item"
        )));
    }
    if expansions[id].is_none() {
        let in_place = nodes[id].children.iter().filter(|(keyword, _)| !DESCENDING.contains(keyword));
        for &child in in_place.flat_map(|(_, children)| children.values()) {
            let (child_count, child_chain) = expand(nodes, child, depth + own, expansions)?;
            (count, chain) = (count + child_count, chain.max(child_chain + own));
            if count > MAX_EXPANSION {
                return Err(SchemaError::more_than(
                    MAX_EXPANSION,
                    "subschemas for one value when `$ref` is expanded",
                ));
            }
        }
        expansions[id] = Some((count, chain));
    }
    Ok((count, chain))
}

/// Counts the work of the library, which compiles a subschema again for every sequence of resources through
/// which it is reached. That is exponential if many resources refer to each other.
struct Compilations<'a> {
    nodes: &'a [Node],
    /// Pairs of a subschema and a path.
    seen: HashSet<(NodeId, usize)>,
    in_progress: HashSet<NodeId>,
    /// The id of each path, by the id of its prefix and its last resource.
    paths: HashMap<(usize, usize), usize>,
}

impl Compilations<'_> {
    /// `path` ends with `resource`.
    fn visit(&mut self, id: NodeId, mut path: usize, resource: usize) -> Result<(), SchemaError> {
        let node = &self.nodes[id];
        let entered = node.resource.unwrap_or(resource);
        if entered != resource {
            let next_path = self.paths.len() + 1;
            path = *self.paths.entry((path, entered)).or_insert(next_path);
        }
        if (node.resource.is_some() && !self.seen.insert((id, path))) || !self.in_progress.insert(id) {
            return Ok(());
        }
        if self.seen.len() > MAX_COMPILATIONS {
            return Err(SchemaError::more_than(
                MAX_COMPILATIONS,
                "subschemas when `$ref` to other `$id`s is expanded",
            ));
        }
        node.children
            .values()
            .flat_map(BTreeMap::values)
            .try_for_each(|&child| self.visit(child, path, entered))?;
        self.in_progress.remove(&id);
        Ok(())
    }
}

fn pattern_size_limit(nodes: &[Node]) -> Result<usize, SchemaError> {
    let mut patterns = HashSet::new();
    for node in nodes {
        patterns.extend(node.assertions.get("pattern").and_then(Value::as_str));
        patterns.extend(node.named("patternProperties").map(|(pattern, _)| pattern.as_str()));
    }
    if patterns.len() > MAX_PATTERNS {
        return Err(SchemaError::more_than(MAX_PATTERNS, "different patterns"));
    }
    Ok(PATTERN_BYTES / patterns.len().max(8))
}
