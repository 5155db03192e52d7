//! Resolves the references between declared schemas.

use std::collections::{BTreeMap, BTreeSet};

use wire::pb;

use crate::cluster_state::SchemaPosition;
use crate::model::{ResourceSet, SchemaSpec};

impl ResourceSet {
    /// Finds the schema that a reference names, if this set has it.
    pub(crate) fn referenced(
        &self,
        reference: &pb::SchemaReference,
    ) -> Option<(SchemaPosition, &SchemaSpec)> {
        let mut versions = self.subjects.get(&reference.subject)?.versions.iter().enumerate();
        let (index, spec) =
            versions.rfind(|(_, spec)| reference.version == 0 || spec.version == Some(reference.version))?;
        Some(((reference.subject.clone(), index), spec))
    }

    /// Orders the schemas so that each follows its subject's earlier versions and the schemas that it references.
    /// Omits the schemas that depend on a cycle.
    pub(crate) fn schemas_in_order(&self) -> Vec<(SchemaPosition, &SchemaSpec)> {
        let (mut ordered, mut done) = (Vec::new(), BTreeSet::new());
        loop {
            let count = ordered.len();
            for (name, subject) in &self.subjects {
                for (index, spec) in subject.versions.iter().enumerate() {
                    let mut used = spec.schema.references.iter().filter_map(|used| self.referenced(used));
                    if used.any(|(position, _)| !done.contains(&position)) {
                        break;
                    }
                    if done.insert((name.clone(), index)) {
                        ordered.push(((name.clone(), index), spec));
                    }
                }
            }
            if ordered.len() == count {
                return ordered;
            }
        }
    }

    /// Gives a schema's references the registry's version numbers. Returns `None` if one is not registered yet.
    pub(crate) fn with_registered_references(
        &self,
        schema: &pb::Schema,
        registered: &BTreeMap<SchemaPosition, u32>,
    ) -> Option<pb::Schema> {
        let mut schema = schema.clone();
        for reference in &mut schema.references {
            if let Some((position, _)) = self.referenced(reference) {
                reference.version = *registered.get(&position)?;
            }
        }
        Some(schema)
    }
}
