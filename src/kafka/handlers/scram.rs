//! DescribeUserScramCredentials (50): KIP-554. No user has SCRAM credentials, but `kafka-configs` requests them
//! whenever it describes the quotas of users.

use crate::access::Access;
use crate::call::KafkaCall;
use auth::Action;
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_user_scram_credentials_response::DescribeUserScramCredentialsResult;
use kafka_protocol::messages::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse};
use kafka_protocol::protocol::StrBytes;

pub(crate) async fn describe_credentials(
    call: &KafkaCall,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let response = DescribeUserScramCredentialsResponse::default().with_error_message(None);
    if let Err(error) = Access::new(call, &call.view()).store(Action::Describe) {
        return response.with_error_code(error.code());
    }
    let names = request.users.iter().flatten().counts_by(|user| &user.name);
    let results = names.into_iter().sorted().map(|(name, count)| {
        let (error, why) = match count {
            1 => (ResponseError::ResourceNotFound, "the user has no SCRAM credentials"),
            _ => (ResponseError::DuplicateResource, "the user is named more than once"),
        };
        DescribeUserScramCredentialsResult::default()
            .with_user(name.clone())
            .with_error_code(error.code())
            .with_error_message(Some(StrBytes::from_static_str(why)))
    });
    response.with_results(results.collect())
}
