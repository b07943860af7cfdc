<?php
// Takes a message through Symfony Messenger's transport, which makes its queue itself.
require "/usr/share/php/Symfony/Component/Messenger/Bridge/AmazonSqs/autoload.php";

use Symfony\Component\HttpClient\HttpClient;
use Symfony\Component\Messenger\Bridge\AmazonSqs\Transport\{AmazonSqsTransport, Connection};
use Symfony\Component\Messenger\Envelope;

$dsn = str_replace("https:", "sqs:", getenv("AWS_ENDPOINT_URL")) . "/$argv[1]";
$options = ["access_key" => getenv("AWS_ACCESS_KEY_ID"), "secret_key" => getenv("AWS_SECRET_ACCESS_KEY")];
$transport = new AmazonSqsTransport(Connection::fromDsn($dsn, $options, HttpClient::create(["cafile" => getenv("AWS_CA_BUNDLE")])));
$transport->send(new Envelope((object) ["text" => "hello"]));
$transport->getMessageCount() === 1 or exit(1);
while (true) {
    foreach ($transport->get() as $envelope) {
        $transport->ack($envelope);
        exit($envelope->getMessage()->text === "hello" ? 0 : 1);
    }
}
