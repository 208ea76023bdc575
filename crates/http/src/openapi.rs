//! The OpenAPI document, generated from the handlers' annotations.
//!
//! Common parts (read consistency, idempotency keys, problems) are added here, according to where each route
//! is served; `bounds` adds patterns and limits, and `generators` fits the result to client generators. A
//! test compares it with `docs/openapi.json`.

mod bounds;
mod generators;

use slotkeeper_api::access::tokens::Role;
use slotkeeper_api::problem::PROBLEM_MEDIA_TYPE;
use slotkeeper_api::workload::listings::BatchField;
use slotkeeper_api::{Problem, headers};
use utoipa::OpenApi as _;
use utoipa::openapi::path::{Operation, Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::schema::{KnownFormat, ObjectBuilder, SchemaFormat, Type};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{ContentBuilder, OpenApi, Ref, RefOr, Required, ResponseBuilder};

use crate::access::rules::Rule;
use crate::handlers::framework::allocations::ListedState;
use crate::routes::{Place, Route, sole_operation};

// utoipa collects the schemas of bodies, but not those of parameters.
#[derive(utoipa::OpenApi)]
#[openapi(components(schemas(Problem, ListedState, BatchField)))]
struct Base;

/// The document that describes `routes`.
pub(crate) fn document(routes: &[Route]) -> serde_json::Value {
    let mut document = serde_json::to_value(from_annotations(routes)).expect("the document is JSON");
    generators::adapt(&mut document);
    document
}

fn from_annotations(routes: &[Route]) -> OpenApi {
    let mut document = Base::openapi();
    document.info.title = "Slotkeeper".to_owned();
    document.info.description = Some(
        "A highly available resource manager: TaskManagers offer slots, jobs hold them. Any replica takes any request; \
         every answer carries `slotkeeper-revision`, `slotkeeper-leader` and `slotkeeper-node`."
            .to_owned(),
    );
    for route in routes {
        let mut description = (route.describe)();
        for item in description.paths.paths.values_mut() {
            let operation = sole_operation(item).1;
            add_path_parameters(operation, &route.path);
            complete(operation, route);
            for parameter in operation.parameters.iter_mut().flatten() {
                if let RefOr::T(Parameter { name, schema: Some(schema), .. }) = parameter {
                    bounds::add(&route.path, name, schema);
                }
            }
        }
        document.merge(description);
    }
    for (name, schema) in document.components.iter_mut().flat_map(|components| &mut components.schemas) {
        bounds::add(name, "", schema);
    }
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    document
        .components
        .iter_mut()
        .for_each(|components| components.add_security_scheme("token", bearer.clone()));
    document
}

/// The descriptions of the path parameters that are plain text, by the segment before them.
const PATH_PARAMETERS: &[(&str, &str)] = &[
    ("elections", "The election"),
    ("flink", "The Flink cluster"),
    ("jobs", "The job"),
    ("pipelines", "The pipeline"),
    ("pools", "The pool"),
    ("queues", "The queue"),
    ("records", "The record"),
    ("results", "The job"),
    ("schedules", "The schedule"),
    ("task-managers", "The TaskManager"),
    ("taskmanagers", "The TaskManager"),
    ("users", "The person"),
];

/// Adds the path parameters that the handler's annotation leaves out, in the order of the path.
fn add_path_parameters(operation: &mut Operation, path: &str) {
    let parameters = operation.parameters.get_or_insert_with(Vec::new);
    let segments: Vec<_> = path.split('/').collect();
    let named =
        segments.windows(2).filter_map(|pair| Some((pair[0], pair[1].strip_prefix('{')?.strip_suffix('}')?)));

    for (position, (before, name)) in named.enumerate() {
        if let Some((_, description)) = PATH_PARAMETERS.iter().find(|(segment, _)| *segment == before) {
            let mut added = parameter(name, ParameterIn::Path, text(), description);
            added.required = Required::True;
            parameters.insert(position, RefOr::T(added));
        }
    }
}

/// Adds what all operations of a place have in common.
fn complete(operation: &mut Operation, route: &Route) {
    for (status, response) in &mut operation.responses.responses {
        if let RefOr::T(response) = response
            && response.description.is_empty()
        {
            let description = if status == "201" { "It is created" } else { "It is done" };
            response.description = description.to_owned();
        }
    }
    let problem = ContentBuilder::new().schema(Some(Ref::from_schema_name("Problem"))).build();
    let response =
        ResponseBuilder::new().description("A problem").content(PROBLEM_MEDIA_TYPE, problem).build();
    operation.responses.responses.insert("default".to_owned(), RefOr::T(response));

    if route.rule != Rule::Public {
        let is_read = crate::routes::is_read(route.method.as_str(), &route.path);
        let roles = Role::ALL.into_iter().filter(|role| route.rule.admits(*role, is_read));
        // The empty requirement is for a server without `--auth required`.
        operation.security = Some(vec![
            SecurityRequirement::new("token", roles.map(Role::as_str)),
            SecurityRequirement::default(),
        ]);
    }
    let parameters = operation.parameters.get_or_insert_with(Vec::new);
    match route.place {
        Place::Here => return,
        Place::Read => parameters.extend([
            parameter("consistency", ParameterIn::Query, text(), CONSISTENCY).into(),
            parameter("min_revision", ParameterIn::Query, number(), MIN_REVISION).into(),
        ]),
        // Cluster changes bypass the state, which stores the responses to idempotency keys.
        Place::Leader if route.path.starts_with("/v1/cluster/") => {}
        Place::Leader => {
            parameters
                .push(parameter("Idempotency-Key", ParameterIn::Header, text(), IDEMPOTENCY_KEY).into());
        }
    }
    parameters.push(parameter(headers::FORWARD, ParameterIn::Header, text(), FORWARD).into());
}

const CONSISTENCY: &str = "`linearizable` (default) or `stale`: this replica's applied state, at once";
const MIN_REVISION: &str = "Waits until the replica has applied this revision; 504 after 10 s";
const IDEMPOTENCY_KEY: &str = "1 to 128 visible ASCII characters, bare or in quotes, the same for every try \
    of one write. `slotkeeper-seq:NAME:NUMBER` supersedes the lower numbers of that name";
const FORWARD: &str = "`never`: 307 with `Location` instead of being sent on to the leader";

fn parameter(name: &str, location: ParameterIn, schema: ObjectBuilder, description: &str) -> Parameter {
    ParameterBuilder::new()
        .name(name)
        .parameter_in(location)
        .required(Required::False)
        .description(Some(description))
        .schema(Some(schema.build()))
        .build()
}

fn text() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::String)
}

fn number() -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(Type::Integer)
        .format(Some(SchemaFormat::KnownFormat(KnownFormat::Int64)))
        .minimum(Some(0))
}
