//! Views: a released answer with further members, because the released struct may gain no field.

/// Lets `$view` deref to its flattened `$inner`, and gives it the schema of `$inner` with more properties, so
/// that generated clients keep their type.
macro_rules! view_of {
    ($view:ident, $field:ident: $inner:ident, [$(($member:literal, $kind:ident, $description:literal)),+ $(,)?]) => {
        impl std::ops::Deref for $view {
            type Target = $inner;

            fn deref(&self) -> &$inner {
                &self.$field
            }
        }

        impl utoipa::PartialSchema for $view {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                use utoipa::openapi::{ObjectBuilder, RefOr, Schema, Type};
                let mut schema = <$inner as utoipa::PartialSchema>::schema();
                if let RefOr::T(Schema::Object(object)) = &mut schema {
                    for (member, kind, description) in [$(($member, Type::$kind, $description)),+] {
                        let property = ObjectBuilder::new().schema_type(kind).description(Some(description));
                        object.properties.insert(member.to_owned(), property.into());
                    }
                }
                schema
            }
        }

        impl utoipa::ToSchema for $view {
            fn name() -> std::borrow::Cow<'static, str> {
                <$inner as utoipa::ToSchema>::name()
            }

            fn schemas(schemas: &mut Vec<(String, utoipa::openapi::RefOr<utoipa::openapi::Schema>)>) {
                <$inner as utoipa::ToSchema>::schemas(schemas);
            }
        }
    };
}

pub(super) use view_of;
