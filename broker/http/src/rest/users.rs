//! Who may log in.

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

/// All users.
#[derive(Serialize, JsonSchema)]
struct Users {
    /// By their names.
    users: Vec<User>,
}

document! {
    /// A user.
    struct User from user: UserDescription {
        /// What one logs in with.
        name: String = user.name,
        /// Rules for `role:NAME` hold for the user as well.
        roles: Vec<String> = user.roles,
        /// False if it logs in by other means only.
        has_password: bool = user.has_password,
        /// When it was created, ms since 1970.
        created_ms: i64 = user.created_ms,
    }
}

/// A user to make.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewUser {
    /// What one logs in with.
    name: String,
    /// Without one the user logs in by other means.
    password: Option<String>,
    /// Its roles.
    #[serde(default)]
    roles: Vec<String>,
}

/// What changes of a user; the rest stays.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct UserChange {
    /// Another password. Everybody may give themselves one.
    password: Option<String>,
    /// All roles that it has from now on.
    roles: Option<Vec<String>>,
}

/// A user is gone.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Deleted")]
struct Deleted {
    /// Its name.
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

/// A user is not as it was.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Changed")]
struct Changed {
    /// Its name.
    changed: String,
}

async fn delete(asked: Asked) -> Result<Answered<Deleted>, Problem> {
    let name = asked.parameter("user");
    asked.api.delete_user(&asked.context, name.clone()).await?;
    Ok(Deleted { deleted: name }.into())
}
