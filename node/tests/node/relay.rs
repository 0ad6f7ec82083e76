//! Questions to one server through another.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{fs, time::Duration};

use spine_client::{
    Client, Error,
    proto::{self as v1, ask_server_request::Question, ask_server_response::Answer},
};
use spine_replica::limits;
use tokio::task::JoinSet;

use crate::support::{process::start_three, user::TOKEN};

async fn ask(client: &Client, server: &str, question: Question) -> Result<Answer, Error> {
    let request = v1::AskServerRequest { server: server.into(), question: Some(question) };
    Ok(client.members.ask_server(request).await?.answer.unwrap())
}

#[tokio::test]
async fn a_member_answers_with_the_callers_rights_and_a_hung_one_holds_few_questions() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("data")).unwrap();
    let [a, _b, c] =
        start_three(directory.path(), "all", [&[]; 3], &[("SPINE_INITIAL_MANAGEMENT_TOKEN", TOKEN)]);
    let builder = Client::builder(&a.grpc()).deadline(Duration::from_secs(30));
    let (stranger, operator) = (builder.clone().build().unwrap(), builder.token(TOKEN).build().unwrap());
    // A server knows a member once it has applied its announcement.
    while operator.members.list().await.map_or(0, |members| members.len()) < 3 {
        tokio::task::yield_now().await;
    }
    let diagnosis = Question::Diagnosis(v1::DiagnoseRequest {});
    for name in ["a", "b"] {
        assert!(
            matches!(ask(&operator, name, diagnosis).await, Ok(Answer::Diagnosis(it)) if it.name == name)
        );
        assert!(matches!(ask(&stranger, name, diagnosis).await, Err(Error::Refused(_))));
    }
    let says =
        |answer: &Result<Answer, Error>, text| matches!(answer, Ok(Answer::Problem(it)) if it.contains(text));
    assert!(says(&ask(&operator, "d", diagnosis).await, "it is no member"));
    assert!(ask(&operator, &"d".repeat(limits::RELAYED_QUESTION_BYTES_MAX), diagnosis).await.is_err());

    c.suspend();
    let questions = vec![stranger; 2 * limits::RELAYED_QUESTIONS_MAX].into_iter();
    let questions = questions.map(|client| async move { ask(&client, "c", diagnosis).await });
    let answers = questions.collect::<JoinSet<_>>().join_all().await;
    assert!(answers.iter().all(|answer| says(answer, "a can't ask that server")), "{answers:?}");
    assert!(answers.iter().any(|answer| says(answer, "too many questions wait")), "{answers:?}");
}
