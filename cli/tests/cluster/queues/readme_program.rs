use std::time::Duration;

#[derive(serde::Serialize, serde::Deserialize)]
struct Mail {
    to: String,
}

#[tokio::main]
async fn main() -> thalweg::Result<()> {
    let broker = thalweg::kafka::Cluster::connect(std::env::var("KAFKA_ADDRESS").unwrap())?;
    let mails = broker.queue("mails")?.json::<Mail>();
    let send = async |mail: Mail, _: &_| println!("mail to {}", mail.to); // return an error to retry
    let workers = mails.work_async(32, send).spawn_with(tokio::spawn);

    let pushed = mails.job(&Mail { to: "ann@example.org".into() }).push().await?; // on disk
    println!("{}", mails.finished(pushed.id).await?);

    mails.close_async(Duration::from_secs(10)).await?;
    workers.await?;
    broker.close()
}
