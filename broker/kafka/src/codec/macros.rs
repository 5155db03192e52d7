//! The macro that declares Kafka messages field by field, following <https://kafka.apache.org/protocol>.

/// Declares structures whose fields are encoded in declaration order.
///
/// The range after a field's type lists the versions that include the field, and the value after `=>` is its
/// default. A `tags` block declares the tagged fields of the preceding structure, which are omitted from a
/// message when they have their default value. Tagged fields that this broker never sets are not declared.
macro_rules! messages {
    ($(struct $name:ident $(<$of:ident>)? {
        $($field:ident: $kind:ty = $versions:expr $(=> $default:expr)?;)*
    }
    $(tags { $($tag:literal $tagged:ident: $tagged_kind:ty = $tagged_versions:expr $(=> $tagged_default:expr)?;)+ })?)+) => { $(
        #[derive(Debug, Clone, PartialEq)]
        #[allow(unreachable_pub, reason = "only the messages that a mirror sends or receives are exported")]
        pub struct $name$(<$of>)? {
            $(pub $field: $kind,)*
            $($(pub $tagged: $tagged_kind,)+)?
        }

        impl$(<$of>)? Default for $name$(<$of>)? {
            fn default() -> Self {
                Self {
                    $($field: messages!(@default $($default)?),)*
                    $($($tagged: messages!(@default $($tagged_default)?),)+)?
                }
            }
        }

        impl$(<$of: crate::codec::WireField>)? crate::codec::WireField for $name$(<$of>)? {
            fn read(reader: &mut crate::codec::Reader) -> Result<Self, crate::codec::DecodeError> {
                #[allow(unused_mut, reason = "some structures have no fields")]
                let mut read = Self::default();
                $(if std::ops::RangeBounds::contains(&($versions), &reader.version()) {
                    read.$field = crate::codec::WireField::read(reader)?;
                })*
                for _ in 0..reader.read_tag_count()? {
                    #[allow(unused_mut, unused_variables, reason = "most structures have no tagged fields")]
                    let (tag, mut field) = reader.read_tagged_field()?;
                    $(match tag {
                        $($tag => read.$tagged = crate::codec::WireField::read(&mut field)?,)+
                        _ => {}
                    })?
                }
                Ok(read)
            }

            fn write(&self, writer: &mut crate::codec::Writer) {
                $(if std::ops::RangeBounds::contains(&($versions), &writer.version()) {
                    crate::codec::WireField::write(&self.$field, writer);
                })*
                #[allow(unused_mut, reason = "most structures have no tagged fields")]
                let mut tagged = Vec::new();
                $(
                    let defaults = Self::default();
                    $(if std::ops::RangeBounds::contains(&($tagged_versions), &writer.version())
                        && self.$tagged != defaults.$tagged
                    {
                        let mut field = writer.tagged_field_writer();
                        crate::codec::WireField::write(&self.$tagged, &mut field);
                        tagged.push(($tag, field));
                    })+
                )?
                writer.write_tagged_fields(tagged);
            }
        }

        impl$(<$of: crate::codec::WireField>)? crate::codec::Nullable for $name$(<$of>)? {
            fn read_or_null(reader: &mut crate::codec::Reader) -> Result<Option<Self>, crate::codec::DecodeError> {
                let is_present = <i8 as crate::codec::WireField>::read(reader)? >= 0;
                is_present.then(|| crate::codec::WireField::read(reader)).transpose()
            }

            fn write_or_null(field: Option<&Self>, writer: &mut crate::codec::Writer) {
                crate::codec::WireField::write(&if field.is_some() { 1_i8 } else { -1 }, writer);
                field.into_iter().for_each(|field| crate::codec::WireField::write(field, writer));
            }
        }
    )+ };
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}
