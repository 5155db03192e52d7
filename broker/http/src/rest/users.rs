//! REST operations that manage users.

use api::{ClaimKind, PutUserRequest, SecretText, UserDescription};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::framework::operation_definition::{JsonResponse, RestRequest, operations};
use super::framework::warning_header::warn;
use crate::problem_json::HttpProblem;
use crate::response_struct_macro::document;

operations! {
    "GET /api/v1/users" "List users" => new(list);
    "POST /api/v1/users" "Create a user; ACL rules determine the user's permissions"
        => with_json_body(create), succeeds_with(StatusCode::CREATED);
    "PATCH /api/v1/users/{user}" "Change a user's roles or password" => with_json_body(update);
    "DELETE /api/v1/users/{user}" "Delete a user with their API tokens and allow ACLs; open sessions end within seconds"
        => new(delete);
}

/// The list of users.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Users")]
struct UserListDocument {
    /// All users, sorted by name.
    users: Vec<UserDocument>,
}

document! {
    /// A user.
     #[schemars(rename = "User")] struct UserDocument from user: UserDescription {
        /// The user name.
        name: String = user.name,
        /// The user's roles. ACL rules for `role:NAME` also apply to the user.
        roles: Vec<String> = user.roles,
        /// False if the user can authenticate only by other methods.
        has_password: bool = user.has_password,
        /// When the user was created, as Unix time in milliseconds.
        created_ms: i64 = user.created_ms,
    }
}

/// A user to create.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewUser")]
struct CreateUserBody {
    /// The user name.
    name: String,
    /// The password. Without one, the user must authenticate by another method.
    password: Option<String>,
    /// The user's roles.
    #[serde(default)]
    roles: Vec<String>,
}

/// Changes to a user. Omitted fields are unchanged.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "UserChange")]
struct UpdateUserBody {
    /// The new password. Users need no permission to change their own password, unless they authenticate with
    /// an API token.
    password: Option<String>,
    /// The new roles, which replace the current ones.
    roles: Option<Vec<String>>,
}

/// The result of deleting a user.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Deleted")]
struct DeleteUserResultDocument {
    /// The name of the deleted user.
    deleted: String,
}

async fn list(req: RestRequest) -> Result<JsonResponse<UserListDocument>, HttpProblem> {
    let users = req.api.access.list_users(&req.context)?;
    Ok(UserListDocument { users: users.into_iter().map(UserDocument::from).collect() }.into())
}

async fn create(req: RestRequest, body: CreateUserBody) -> Result<JsonResponse<UserDocument>, HttpProblem> {
    let CreateUserBody { name, password, roles } = body;
    let request = PutUserRequest { name, password: password.map(SecretText), roles, exists: false };
    let user = req.api.access.put_user(&req.context, request).await?;
    Ok(JsonResponse::created("/api/v1/users".to_owned(), user.into()))
}

async fn update(
    req: RestRequest,
    change: UpdateUserBody,
) -> Result<JsonResponse<UpdateUserResultDocument>, HttpProblem> {
    let (name, password) = (req.path_param("user"), change.password.map(SecretText));
    // Callers who change their own password cannot ask afterwards.
    let remaining = || req.api.access.list_remaining_access(&req.context, &name).ok();
    let earlier = (req.context.principal.name() == name).then(remaining).flatten();
    match (change.roles, password) {
        (Some(roles), password) => {
            let request = PutUserRequest { name: name.clone(), password, roles, exists: true };
            req.api.access.put_user(&req.context, request).await?;
        }
        (None, Some(password)) => {
            req.api.access.change_password(&req.context, name.clone(), password).await?;
        }
        (None, None) => {
            return Err(HttpProblem::invalid("no changes specified", "set roles, password or both"));
        }
    }
    warn(req.api.access.owner_warning(&[ClaimKind::User.named(&name)]));
    warn_after_revocation(&req, remaining().or(earlier));
    Ok(UpdateUserResultDocument { changed: name }.into())
}

/// The result of updating a user.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Changed")]
struct UpdateUserResultDocument {
    /// The name of the updated user.
    changed: String,
}

async fn delete(req: RestRequest) -> Result<JsonResponse<DeleteUserResultDocument>, HttpProblem> {
    let name = req.path_param("user");
    let owners = req.api.access.owner_warning(&req.api.access.user_with_grants(&name));
    req.api.access.delete_user(&req.context, name.clone()).await?;
    warn(owners);
    warn_after_revocation(&req, req.api.access.list_remaining_access(&req.context, &name).ok());
    Ok(DeleteUserResultDocument { deleted: name }.into())
}

/// Joins the warnings about remaining access, because a response has room for only a few headers.
fn warn_after_revocation(req: &RestRequest, remaining: Option<Vec<String>>) {
    warn(req.api.access.revocation_warning());
    warn(remaining.filter(|warnings| !warnings.is_empty()).map(|warnings| warnings.join("; ")));
}
