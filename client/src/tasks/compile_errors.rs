//! Doctests for the mistakes that the compiler must refuse.
//!
//! Each has a twin that compiles, and differs only in the mistake. With `RUSTC_BOOTSTRAP=1`,
//! rustdoc also compares the code of each error.

macro_rules! program {
    ($($line:literal)*) => {
        concat!(
            "use {quorate_client::tasks::*, std::time::Duration};\n",
            "const DAY: Duration = Duration::from_secs(86_400);\n",
            "static TASK: Task<u32, String, bool> = Task::new(\"task\", DAY);\n",
            "async fn example(client: quorate_client::Client, mut job: TaskJob<bool>) -> Result<(), BoxError> {\n",
            $($line,)*
            "\nOk(()) }\n```"
        )
    };
}

macro_rules! refused {
    ($($name:ident $code:ident: $before:literal [$wrong:literal => $right:literal] $after:literal;)*) => {$(
        #[doc = concat!("```compile_fail,", stringify!($code), "\n", program!($before $wrong $after))]
        #[doc = concat!("```no_run\n", program!($before $right $after))]
        mod $name {}
    )*};
}

refused! {
    two_steps_at_once E0499:
        r#"tokio::join!(job.step("a", async |_| Ok(1))"# ["," => "); tokio::join!("]
        r#"job.step("b", async |_| Ok(2)));"#;
    a_nested_step E0499:
        r#"job.step("a", async |step| Ok("# [r#"job.step("b", async |_| Ok(1))"# => r#"step.lock("b")"#]
        ".await?)).await?;";
    a_step_of_a_step E0599:
        r#"job.step("a", async |step| Ok(step."# [r#"step("b", async |_| Ok(1))"# => r#"lock("b")"#]
        ".await?)).await?;";
    a_race_of_waits E0499:
        r#"tokio::select! { _ = job.receive("a", None) => {}, _ = "#
        [r#"job.sleep("b", DAY)"# => "client.ping()"] " => {} }";
    a_wrong_body E0308: "client.task(&TASK).submit(&" ["true" => "7"] ", Submit::default()).await?;";
    a_wrong_body_of_a_child E0308: r#"job.spawn("a", &TASK, &"# ["true" => "7"] ").await?;";
    a_wrong_body_in_a_handler E0631:
        "client.task(&TASK).worker(|_, _: " ["bool" => "u32"] "| async { Ok::<_, BoxError>(String::new()) });";
    a_wrong_result E0308:
        "client.task(&TASK).worker(async |_, _| Ok::<_, BoxError>(" ["7" => "String::new()"] "));";
    a_wrong_message E0308: "client.task(&TASK).job(1).send(&" ["7" => "true"] ").await?;";
    a_name_on_a_child E0599:
        r#"job.spawn_with("a", &TASK, &7, Spawn::default()."# ["name" => "tenant"] r#"("b")).await?;"#;
    a_wait_without_await E0308: r#"if job.wait_for::<bool>("a", None)"# ["" => ".await?"] " {}";
}
