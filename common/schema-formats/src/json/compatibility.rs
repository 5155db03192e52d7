//! Checks that a reader's JSON Schema accepts every document that a writer's accepts.
//!
//! The check is conservative: it reports a change that it cannot prove to be safe.

use std::collections::{BTreeSet, HashMap, HashSet};

use jsonschema::{PatternOptions, Validator};
use serde_json::json;

use super::graph::{DESCENDING, Node, NodeId, SchemaGraph, index_key};
use super::value_sets::{
    ALL_TYPES, ARRAY, OBJECT, TypeSet, allowed_types, allowed_values, required_names, violations,
};
use crate::error::printable;
use crate::limits::{MAX_COMPARISON_STEPS, MAX_REASONS, TOO_COMPLEX};
use crate::policy::Policy;

const MAX_RECURSION: usize = 1000;

/// The keywords with subschemas that are compared by meaning. Others need a counterpart in the writer.
const UNDERSTOOD: [&str; 11] = [
    "allOf",
    "anyOf",
    "oneOf",
    "properties",
    "patternProperties",
    "additionalProperties",
    "propertyNames",
    "prefixItems",
    "items",
    "unevaluatedProperties",
    "unevaluatedItems",
];

/// A set of values that the writer can produce.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Written {
    /// The writer's nodes that the values all match, with `allOf` expanded.
    all: BTreeSet<NodeId>,
    /// The writer's nodes that the values do not match, because they match another alternative of a `oneOf`.
    none: Vec<NodeId>,
    types: TypeSet,
}

/// A path below the compared value, and the reason why it is incompatible.
type Reasons = Vec<(String, String)>;

struct Comparison<'a> {
    reader: &'a SchemaGraph,
    writer: &'a SchemaGraph,
    policy: Policy,
    /// The result for each pair. A pair that is being compared counts as compatible, which ends recursion.
    results: HashMap<(NodeId, Written), Reasons>,
    /// The pairs that count as compatible, in order. Each may rely on the earlier ones.
    assumed: Vec<(NodeId, Written)>,
    patterns: HashMap<&'a str, Option<Validator>>,
    steps: usize,
    depth: usize,
}

pub(super) fn compare(reader: &SchemaGraph, writer: &SchemaGraph, policy: Policy) -> Vec<String> {
    let mut comparison = Comparison::new(reader, writer, policy);
    let reasons = comparison.check_child(0, [0], "");
    if comparison.steps > MAX_COMPARISON_STEPS {
        return vec![TOO_COMPLEX.to_owned()];
    }
    let format = |(path, reason): (String, String)| match path.trim_start_matches('.') {
        "" => reason,
        path => format!("property `{path}`: {reason}"),
    };
    reasons.into_iter().map(format).collect()
}

impl<'a> Comparison<'a> {
    fn new(reader: &'a SchemaGraph, writer: &'a SchemaGraph, policy: Policy) -> Self {
        let (results, assumed, patterns) = Default::default();
        Self { reader, writer, policy, results, assumed, patterns, steps: 0, depth: 0 }
    }

    fn check_child(
        &mut self,
        reader: NodeId,
        writers: impl IntoIterator<Item = NodeId>,
        segment: &str,
    ) -> Reasons {
        let written =
            self.narrow(Written { all: BTreeSet::new(), none: Vec::new(), types: ALL_TYPES }, writers);
        let reasons = self.check(reader, &written);
        reasons
            .into_iter()
            .map(|(path, reason)| (printable(format_args!("{segment}{path}")), reason))
            .collect()
    }

    /// Restricts the values to those that also match `writers`.
    fn narrow(&mut self, mut written: Written, writers: impl IntoIterator<Item = NodeId>) -> Written {
        for id in self.conjuncts(self.writer, writers) {
            written.types &= allowed_types(&self.writer.nodes[id]);
            written.all.insert(id);
        }
        written
    }

    fn conjuncts(&mut self, graph: &SchemaGraph, ids: impl IntoIterator<Item = NodeId>) -> BTreeSet<NodeId> {
        let (mut pending, mut all) = (Vec::from_iter(ids), BTreeSet::new());
        while let Some(id) = pending.pop() {
            let node = &graph.nodes[id];
            self.steps += 1 + allowed_values(node).map_or(0, <[_]>::len) / 8;
            if all.insert(id) {
                pending.extend(node.list("allOf"));
            }
        }
        all
    }

    fn check(&mut self, reader: NodeId, written: &Written) -> Reasons {
        self.steps += 1 + written.all.len() + written.none.len();
        if self.depth > MAX_RECURSION {
            self.steps += MAX_COMPARISON_STEPS;
        }
        if written.types == 0 || self.steps > MAX_COMPARISON_STEPS {
            return Vec::new();
        }
        let pair = (reader, written.clone());
        if let Some(reasons) = self.results.get(&pair) {
            self.steps += reasons.len();
            return reasons.clone();
        }
        let assumed_before = self.assumed.len();
        self.results.insert(pair.clone(), Vec::new());
        self.assumed.push(pair.clone());
        self.depth += 1;
        let mut reasons = self.check_node(reader, written);
        self.depth -= 1;
        if !reasons.is_empty() {
            for assumption in self.assumed.drain(assumed_before..) {
                self.results.remove(&assumption);
            }
            let mut distinct = HashSet::new();
            reasons.retain(|reason| distinct.len() < MAX_REASONS && distinct.insert(reason.clone()));
            self.steps += 20 * reasons.len();
            self.results.insert(pair, reasons.clone());
        }
        reasons
    }

    fn check_node(&mut self, id: NodeId, written: &Written) -> Reasons {
        if written.all.iter().any(|&writer| self.is_equal(id, writer)) {
            return Vec::new();
        }
        let reader = &self.reader.nodes[id];
        let mut reasons = match reader.union_keyword() {
            Some(keyword) => self.check_union(reader, keyword, written),
            None => self.check_keywords(reader, written),
        };
        // A property that looked undeclared may be declared by an alternative of the writer.
        let is_provisional = self.policy.is_lenient()
            && reader.children.keys().any(|&keyword| keyword != "allOf")
            && self.has_structured_union(written);
        if (is_provisional || !reasons.is_empty())
            && let Some(cases) = self.split(written, reader.union_keyword().is_some())
        {
            reasons = cases.iter().flat_map(|case| self.check(id, case)).collect();
        }
        for conjunct in reader.list("allOf") {
            reasons.extend(self.check(conjunct, written));
        }
        reasons
    }

    fn has_structured_union(&mut self, written: &Written) -> bool {
        let mut unions = self.nodes(written);
        unions.retain(|node| node.union_keyword().is_some());
        let nodes = self.applicable(&unions, &[]);
        nodes.iter().flat_map(|node| node.children.keys()).any(|keyword| DESCENDING.contains(keyword))
    }

    /// `writers` and their subschemas that can describe the same value, apart from those in or below `excluded`.
    fn applicable(&mut self, writers: &[&'a Node], excluded: &[NodeId]) -> Vec<&'a Node> {
        let (graph, mut pending, mut all) = (self.writer, writers.to_vec(), Vec::new());
        let mut seen: HashSet<NodeId> = excluded.iter().copied().collect();
        while let Some(node) = pending.pop()
            && self.steps <= MAX_COMPARISON_STEPS
        {
            for (keyword, children) in &node.children {
                if !DESCENDING.contains(keyword) && *keyword != "not" {
                    self.steps += children.len();
                    pending
                        .extend(children.values().filter(|&&id| seen.insert(id)).map(|&id| &graph.nodes[id]));
                }
            }
            all.push(node);
        }
        all
    }

    /// Divides the values by the alternatives of one of the writer's unions, or else by type.
    fn split(&mut self, written: &Written, by_type: bool) -> Option<Vec<Written>> {
        let nodes = &self.writer.nodes;
        let Some((id, keyword)) = written.all.iter().find_map(|&id| Some((id, nodes[id].union_keyword()?)))
        else {
            let types = (0..TypeSet::BITS).map(|bit| written.types & (1 << bit)).filter(|&types| types != 0);
            return (by_type && written.types.count_ones() > 1)
                .then(|| types.map(|types| Written { types, ..written.clone() }).collect());
        };
        let mut cases = Vec::new();
        for alternative in nodes[id].list(keyword) {
            let mut case = written.clone();
            case.all.remove(&id);
            case.none.extend(nodes[id].list("oneOf").filter(|&other| other != alternative));
            self.steps += case.all.len() + case.none.len();
            if self.steps <= MAX_COMPARISON_STEPS {
                cases.push(self.narrow(case, [alternative]));
            }
        }
        Some(cases)
    }

    fn check_union(&mut self, reader: &Node, keyword: &str, written: &Written) -> Reasons {
        let mut overlapping = Vec::new();
        for (index, alternative) in reader.list(keyword).enumerate() {
            if self.steps <= MAX_COMPARISON_STEPS && !self.is_disjoint(alternative, written, true) {
                overlapping.push((index, alternative));
            }
        }
        let mut failures = Vec::new();
        for &(index, alternative) in &overlapping {
            let reasons = self.check(alternative, written);
            if !reasons.is_empty() {
                failures.push(reasons);
                continue;
            }
            let must_be_exclusive = keyword == "oneOf" && self.policy == Policy::Strict;
            let rival = overlapping.iter().filter(|_| must_be_exclusive).find(|&&(other, id)| {
                other != index && !written.none.iter().any(|&excluded| self.is_equal(id, excluded))
            });
            return rival.map_or_else(Vec::new, |(other, _)| {
                here(format!(
                    "a value can match both alternatives {index} and {other} of the reader's `oneOf`"
                ))
            });
        }
        let closest = failures.into_iter().min_by_key(Vec::len);
        closest.unwrap_or_else(|| {
            here(format!("no alternative of the reader's `{keyword}` accepts the writer's values"))
        })
    }

    /// Whether no value matches both, as shown by types, enums or, with `by_property`, a required property.
    fn is_disjoint(&mut self, reader: NodeId, written: &Written, by_property: bool) -> bool {
        let (graph, writers) = (self.reader, self.nodes(written));
        let readers: Vec<&Node> =
            self.conjuncts(graph, [reader]).into_iter().map(|id| &graph.nodes[id]).collect();
        let types = readers.iter().fold(written.types, |types, reader| types & allowed_types(reader));
        let values = |nodes: &[&'a Node]| nodes.iter().find_map(|node| allowed_values(node));
        if let (Some(read), Some(written)) = (values(&readers), values(&writers)) {
            self.steps += read.len() * written.len() / 8;
            let is_shared = |value| written.iter().any(|other| jsonschema::json::cmp::equal(value, other));
            return types == 0 || self.steps > MAX_COMPARISON_STEPS || !read.iter().any(is_shared);
        }
        if types != OBJECT || !by_property {
            return types == 0;
        }
        readers.iter().chain(&writers).flat_map(|node| required_names(node)).any(|name| {
            let all = self.property_schemas(self.writer, &writers, name);
            let property =
                self.narrow(Written { all: BTreeSet::new(), none: Vec::new(), types: ALL_TYPES }, all);
            let schemas = self.property_schemas(graph, &readers, name);
            property.types == 0 || schemas.into_iter().any(|id| self.is_disjoint(id, &property, false))
        })
    }

    fn nodes(&mut self, written: &Written) -> Vec<&'a Node> {
        self.steps += written.all.len();
        written.all.iter().map(|&id| &self.writer.nodes[id]).collect()
    }

    fn check_keywords(&mut self, reader: &'a Node, written: &Written) -> Reasons {
        if reader.is_false {
            return here("the writer allows a value here, but the reader does not".to_owned());
        }
        let writers = self.nodes(written);
        let is_ignored = reader.children.contains_key("contains")
            || (reader.children.contains_key("if") && writers.iter().any(|w| w.children.contains_key("if")));
        if is_ignored && self.policy.is_confluent() {
            return Vec::new();
        }
        let mut others = reader.children.keys().filter(|keyword| !UNDERSTOOD.contains(keyword));
        if let Some(keyword) = others.find(|keyword| !self.is_loosened(reader, keyword, &writers)) {
            return here(format!(
                "a subschema with `{keyword}` was added or changed, which cannot be proven safe"
            ));
        }
        let exempt: Vec<&str> = required_names(reader)
            .filter(|name| self.policy.is_confluent() && self.may_become_required(reader, &writers, name))
            .collect();
        self.steps += writers.iter().chain([&reader]).map(|node| assertion_count(node)).sum::<usize>();
        let mut reasons: Reasons = violations(reader, &writers, written.types, self.policy, &exempt)
            .into_iter()
            .flat_map(here)
            .collect();
        let types = written.types & allowed_types(reader);
        if types & OBJECT != 0 {
            reasons.extend(self.check_properties(reader, &writers, &written.none));
            reasons.extend(self.check_unevaluated_properties(reader, written));
            reasons.extend(self.check_undeclared_properties(reader, &writers));
        }
        if types & ARRAY != 0 {
            reasons.extend(self.check_items(reader, &writers));
        }
        reasons
    }

    /// Whether one of `writers` has `keyword` too, in a form that is at least as restrictive.
    fn is_loosened(&mut self, reader: &Node, keyword: &str, writers: &[&Node]) -> bool {
        reader.named(keyword).all(|(key, read)| {
            writers.iter().filter_map(|writer| writer.child(keyword, key)).any(|written| match keyword {
                "dependencies" | "dependentSchemas" => self.check_child(read, [written], "").is_empty(),
                "not" => {
                    let mut reversed = Self::new(self.writer, self.reader, Policy::Strict);
                    (reversed.steps, reversed.depth) = (self.steps, self.depth);
                    // Patterns are expensive to compile, so both directions share them.
                    reversed.patterns = std::mem::take(&mut self.patterns);
                    let reasons = reversed.check_child(written, [read], "");
                    (self.steps, self.patterns) = (reversed.steps, reversed.patterns);
                    reasons.is_empty()
                }
                _ => false,
            })
        })
    }

    /// Whether Confluent's registry lets the reader require a property that the writer does not.
    fn may_become_required(&mut self, reader: &Node, writers: &[&Node], name: &str) -> bool {
        let Some(property) = reader.child("properties", name) else { return true };
        self.steps += writers.len();
        // A property that is added to an open object is judged by its schema alone.
        self.reader.nodes[property].has_default
            || self.steps > MAX_COMPARISON_STEPS
            || writers.iter().all(|writer| {
                writer.child("properties", name).is_none()
                    && writer.union_keyword().is_none()
                    && !writer.children.contains_key("patternProperties")
                    && !self.restricts(writer, "additionalProperties")
                    && !self.restricts(writer, "unevaluatedProperties")
            })
    }

    fn restricts(&self, writer: &Node, keyword: &str) -> bool {
        writer.list(keyword).any(|id| !is_true(&self.writer.nodes[id]))
    }

    /// The `unevaluatedProperties` of `writers` that are certain to apply to the property `name`.
    fn unevaluated_schemas(&mut self, writers: &[&'a Node], unmatched: &[NodeId], name: &str) -> Vec<NodeId> {
        let mut schemas = Vec::new();
        for &writer in writers {
            let Some(schema) = writer.list("unevaluatedProperties").next() else { continue };
            let scope = self.applicable(&[writer], unmatched);
            if self.property_schemas(self.writer, &scope, name).is_empty() && !evaluates_all(&scope) {
                schemas.push(schema);
            }
        }
        schemas
    }

    /// Checks every property that the writer allows and that the reader is not certain to evaluate.
    fn check_unevaluated_properties(&mut self, reader: &'a Node, written: &Written) -> Reasons {
        let rule = reader.list("unevaluatedProperties").next().filter(|_| !self.policy.is_confluent());
        let Some(rule) = rule else { return Vec::new() };
        let (graph, mut evaluators, mut excluded) = (self.reader, vec![reader], written.none.clone());
        let mut pending: Vec<NodeId> = reader.list("allOf").collect();
        while let Some(id) = pending.pop()
            && self.steps <= MAX_COMPARISON_STEPS
        {
            let node = &graph.nodes[id];
            self.steps += 1;
            evaluators.push(node);
            // An unchanged subschema evaluates the same properties on both sides.
            excluded.extend(written.all.iter().copied().filter(|&writer| self.is_equal(id, writer)));
            let alternatives = node.list("anyOf").chain(node.list("oneOf"));
            pending.extend(alternatives.filter(|&other| self.check(other, written).is_empty()));
            pending.extend(node.list("allOf"));
        }
        if evaluates_all(&evaluators) {
            return Vec::new();
        }
        let writers = self.nodes(written);
        let bounds = ["additionalProperties", "unevaluatedProperties"]
            .map(|keyword| writers.iter().copied().find(|writer| self.restricts(writer, keyword)));
        let scope = match bounds {
            [Some(bound), _] => vec![bound],
            [None, Some(bound)] => self.applicable(&[bound], &excluded),
            [None, None] if self.policy.is_lenient() => self.applicable(&writers, &excluded),
            [None, None] => return self.check_child(rule, [], ".*"),
        };
        let mut reasons = Vec::new();
        for node in scope {
            for (name, id) in node.named("properties") {
                if self.property_schemas(graph, &evaluators, name).is_empty() {
                    reasons.extend(self.check_child(rule, [id], &format!(".{name}")));
                }
            }
            let patterns = node.named("patternProperties").filter(|(pattern, _)| {
                evaluators.iter().all(|evaluator| evaluator.child("patternProperties", pattern).is_none())
            });
            let rest = node.list("additionalProperties").chain(node.list("unevaluatedProperties"));
            for id in patterns.map(|(_, id)| id).chain(rest) {
                reasons.extend(self.check_child(rule, [id], ".*"));
            }
        }
        reasons
    }

    /// Checks the properties that the reader or the writer declares by name.
    fn check_properties(&mut self, reader: &'a Node, writers: &[&'a Node], unmatched: &[NodeId]) -> Reasons {
        let declared: BTreeSet<&String> =
            writers.iter().flat_map(|w| w.named("properties")).map(|(name, _)| name).collect();
        let names: BTreeSet<&String> =
            reader.named("properties").map(|(name, _)| name).chain(declared.clone()).collect();
        let mut reasons = Vec::new();
        if self.policy.is_lenient() {
            reasons = self.check_conditional_properties(reader, writers, &declared);
        }
        for name in names {
            let mut written = self.property_schemas(self.writer, writers, name);
            if written.is_empty() {
                written = self.unevaluated_schemas(writers, unmatched, name);
            }
            let is_open =
                !declared.contains(name) && written.iter().all(|&id| is_true(&self.writer.nodes[id]));
            if is_open && self.policy.is_lenient() {
                continue;
            }
            let segment = format!(".{name}");
            let is_added_or_removed = declared.contains(name) != reader.child("properties", name).is_some();
            let schemas = match reader.child("properties", name) {
                // Confluent's registry applies patterns only to a property that is added or removed.
                Some(schema) if self.policy.is_confluent() && !is_added_or_removed => vec![schema],
                _ => self.property_schemas(self.reader, &[reader], name),
            };
            // It does not regard an object with patterns as open.
            if is_open
                && self.policy.is_confluent()
                && writers.iter().any(|w| w.children.contains_key("patternProperties"))
            {
                continue;
            }
            for schema in schemas {
                let found = self.check_child(schema, written.iter().copied(), &segment);
                if is_open && !found.is_empty() {
                    reasons.push((segment.clone(), OPEN_OBJECT.to_owned()));
                } else {
                    reasons.extend(found);
                }
            }
        }
        reasons
    }

    /// Checks the properties that the writer declares only under a condition, such as in `then`.
    fn check_conditional_properties(
        &mut self,
        reader: &'a Node,
        writers: &[&'a Node],
        declared: &BTreeSet<&String>,
    ) -> Reasons {
        let (graph, mut branches, mut reasons) = (self.writer, Vec::new(), Vec::new());
        for keyword in ["then", "else", "dependencies", "dependentSchemas"] {
            branches
                .extend(writers.iter().flat_map(|writer| writer.list(keyword)).map(|id| &graph.nodes[id]));
        }
        for node in self.applicable(&branches, &[]) {
            for (name, written) in node.named("properties").filter(|(name, _)| !declared.contains(name)) {
                for schema in self.property_schemas(self.reader, &[reader], name) {
                    reasons.extend(self.check_child(schema, [written], &format!(".{name}")));
                }
            }
        }
        reasons
    }

    /// The subschemas of `nodes` that apply to the property `name`.
    fn property_schemas(&mut self, graph: &SchemaGraph, nodes: &[&'a Node], name: &str) -> Vec<NodeId> {
        let mut schemas = Vec::new();
        for node in nodes {
            self.steps += 1 + node.named("patternProperties").count();
            if self.steps > MAX_COMPARISON_STEPS {
                break;
            }
            let before = schemas.len();
            schemas.extend(node.child("properties", name));
            for (pattern, id) in node.named("patternProperties") {
                let validator = self.patterns.entry(pattern).or_insert_with(|| {
                    let engine = PatternOptions::regex().size_limit(graph.pattern_size_limit);
                    jsonschema::options()
                        .offline()
                        .with_pattern_options(engine)
                        .build(&json!({"pattern": pattern}))
                        .ok()
                });
                schemas.extend(validator.as_ref().is_some_and(|v| v.is_valid(&name.into())).then_some(id));
            }
            if schemas.len() == before {
                schemas.extend(node.list("additionalProperties"));
            }
        }
        schemas
    }

    fn check_undeclared_properties(&mut self, reader: &Node, writers: &[&Node]) -> Reasons {
        // One node of the writer that bounds the undeclared properties is enough, because all of them apply.
        let bound = writers.iter().find(|writer| writer.children.contains_key("additionalProperties"));
        let additional: Vec<NodeId> =
            bound.iter().flat_map(|writer| writer.list("additionalProperties")).collect();
        let is_unused =
            self.policy.is_lenient() && additional.iter().all(|&id| is_true(&self.writer.nodes[id]));
        if self.policy.is_confluent() {
            // Confluent's registry compares neither patterns nor `propertyNames`.
            let rule = reader.list("additionalProperties").next().filter(|_| !is_unused);
            return rule.map_or_else(Vec::new, |id| self.check_child(id, additional, ".*"));
        }
        let declaring = if is_unused { writers } else { bound.map(std::slice::from_ref).unwrap_or_default() };
        let patterns: Vec<_> =
            declaring.iter().flat_map(|writer| writer.named("patternProperties")).collect();
        let mut reasons = Vec::new();
        let rules = reader.named("patternProperties").map(|(pattern, id)| (Some(pattern), id));
        for (pattern, id) in rules.chain(reader.list("additionalProperties").map(|id| (None, id))) {
            let segment = pattern.map_or(".*".to_owned(), |pattern| format!("./{pattern}/"));
            let same: Vec<NodeId> =
                writers.iter().filter_map(|w| w.child("patternProperties", pattern?)).collect();
            self.steps += writers.len() + patterns.len();
            if !same.is_empty() {
                reasons.extend(self.check_child(id, same, &segment));
                continue;
            }
            if !is_unused {
                reasons.extend(self.check_child(id, additional.iter().copied(), &segment));
            }
            // Patterns may overlap, but `additionalProperties` never applies to a pattern that the reader has.
            for &(other, written) in &patterns {
                if (pattern.is_some() && bound.is_some())
                    || reader.child("patternProperties", other).is_none()
                {
                    reasons.extend(self.check_child(id, [written], &segment));
                }
            }
        }
        for names in reader.list("propertyNames") {
            reasons.extend(self.check_child(
                names,
                writers.iter().flat_map(|w| w.list("propertyNames")),
                ".(name)",
            ));
        }
        reasons
    }

    fn check_items(&mut self, reader: &Node, writers: &[&Node]) -> Reasons {
        let item = |node: &Node, index| {
            node.child("prefixItems", &index_key(index)).or_else(|| node.list("items").next())
        };
        // Other subschemas can exempt items from `unevaluatedItems`, so a writer's counts only if it has none.
        let read_rest = reader.list("unevaluatedItems").next().filter(|_| !self.policy.is_confluent());
        let written_rest = |node: &Node| {
            let is_alone = node.children.keys().all(|keyword| DESCENDING.contains(keyword));
            node.list("unevaluatedItems").next().filter(|_| is_alone)
        };
        let tuple_length =
            writers.iter().chain([&reader]).map(|node| node.list("prefixItems").count()).max().unwrap_or(0);
        self.steps += tuple_length * writers.len();
        let mut reasons = Vec::new();
        for index in 0..=tuple_length {
            let Some(id) = item(reader, index).or(read_rest).filter(|_| self.steps <= MAX_COMPARISON_STEPS)
            else {
                continue;
            };
            let segment = if index < tuple_length { format!("[{index}]") } else { "[]".to_owned() };
            reasons.extend(self.check_child(
                id,
                writers.iter().filter_map(|writer| item(writer, index).or_else(|| written_rest(writer))),
                &segment,
            ));
        }
        reasons
    }

    /// Whether two subschemas are the same after resolving `$ref` and removing annotations.
    fn is_equal(&mut self, reader: NodeId, writer: NodeId) -> bool {
        let mut pending = std::collections::VecDeque::from([(reader, writer)]);
        let mut seen = HashSet::new();
        while let Some(pair) = pending.pop_front() {
            let (reader, writer) = (&self.reader.nodes[pair.0], &self.writer.nodes[pair.1]);
            self.steps += 1 + assertion_count(reader).min(assertion_count(writer)) / 8;
            if self.steps > MAX_COMPARISON_STEPS
                || (reader.is_false, &reader.assertions) != (writer.is_false, &writer.assertions)
                || !reader.children.keys().eq(writer.children.keys())
            {
                return false;
            }
            for (read, written) in reader.children.values().zip(writer.children.values()) {
                self.steps += read.len().min(written.len());
                if !read.keys().eq(written.keys()) {
                    return false;
                }
                pending.extend(
                    read.values().copied().zip(written.values().copied()).filter(|&pair| seen.insert(pair)),
                );
            }
        }
        true
    }
}

const OPEN_OBJECT: &str = "the reader's schema constrains this property, but the writer's schema allows \
    additional properties. Existing documents may therefore contain the property with any value. Set \
    `additionalProperties` to false from the first version, or set the subject's `compatibilityPolicy` to \
    LENIENT";

fn here(reason: String) -> Reasons {
    vec![(String::new(), printable(reason))]
}

/// Whether no property is left for the `unevaluatedProperties` of the first node, if the other nodes apply.
fn evaluates_all(nodes: &[&Node]) -> bool {
    nodes.iter().any(|node| node.children.contains_key("additionalProperties"))
        || nodes.iter().skip(1).any(|node| node.children.contains_key("unevaluatedProperties"))
}

fn is_true(node: &Node) -> bool {
    !node.is_false && node.assertions.is_empty() && node.children.is_empty()
}

/// The number of assertions, counting each entry of a list such as `enum` or `required`.
fn assertion_count(node: &Node) -> usize {
    node.assertions.values().map(|value| value.as_array().map_or(1, Vec::len)).sum()
}
