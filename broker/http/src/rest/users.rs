//! REST operations that manage users.

use api::{PutUserRequest, SecretText, UserDescription};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operation::{Answered, Asked, operations};
use crate::document::document;
use crate::problem::Problem;

operations! {
    "GET /api/v1/users" "List users" => new(list);
    "POST /api/v1/users" "Create a user; ACL rules determine the user's permissions"
        => taking(create), succeeds_with(StatusCode::CREATED);
    "PATCH /api/v1/users/{user}" "Change a user's roles or password" => taking(update);
    "DELETE /api/v1/users/{user}" "Delete a user with their API tokens and ACL rules; open sessions end within seconds"
        => new(delete);
}

/// The list of users.
#[derive(Serialize, JsonSchema)]
struct Users {
    /// All users, sorted by name.
    users: Vec<User>,
}

document! {
    /// A user.
    struct User from user: UserDescription {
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
struct NewUser {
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
struct UserChange {
    /// The new password. Users can always change their own password.
    password: Option<String>,
    /// The new roles, which replace the current ones.
    roles: Option<Vec<String>>,
}

/// The result of deleting a user.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Deleted")]
struct Deleted {
    /// The name of the deleted user.
    deleted: String,
}

async fn list(asked: Asked) -> Result<Answered<Users>, Problem> {
    let users = asked.api.list_users(&asked.context)?;
    Ok(Users { users: users.into_iter().map(User::from).collect() }.into())
}

async fn create(asked: Asked, new: NewUser) -> Result<Answered<User>, Problem> {
    let NewUser { name, password, roles } = new;
    let request = PutUserRequest { name, password: password.map(SecretText), roles, exists: false };
    let user = asked.api.put_user(&asked.context, request).await?;
    Ok(Answered::created("/api/v1/users".to_owned(), user.into()))
}

async fn update(asked: Asked, change: UserChange) -> Result<Answered<Changed>, Problem> {
    let (name, password) = (asked.parameter("user"), change.password.map(SecretText));
    match (change.roles, password) {
        (Some(roles), password) => {
            let request = PutUserRequest { name: name.clone(), password, roles, exists: true };
            asked.api.put_user(&asked.context, request).await?;
        }
        (None, Some(password)) => {
            asked.api.change_password(&asked.context, name.clone(), password).await?;
        }
        (None, None) => return Err(Problem::invalid("no changes specified", "set roles, password or both")),
    }
    Ok(Changed { changed: name }.into())
}

/// The result of updating a user.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Changed")]
struct Changed {
    /// The name of the updated user.
    changed: String,
}

async fn delete(asked: Asked) -> Result<Answered<Deleted>, Problem> {
    let name = asked.parameter("user");
    asked.api.delete_user(&asked.context, name.clone()).await?;
    Ok(Deleted { deleted: name }.into())
}
