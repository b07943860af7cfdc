import java.io.FileInputStream;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.Map;
import javax.net.ssl.TrustManagerFactory;
import software.amazon.awssdk.core.SdkBytes;
import software.amazon.awssdk.http.urlconnection.UrlConnectionHttpClient;
import software.amazon.awssdk.services.sqs.SqsClient;
import software.amazon.awssdk.services.sqs.model.*;

/** Takes a message through a queue. The SDK verifies the digests of its body and of its attributes. */
public class Sdk {
    public static void main(String[] args) throws Exception {
        var store = KeyStore.getInstance("PKCS12");
        store.load(null);
        store.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(new FileInputStream(System.getenv("AWS_CA_BUNDLE"))));
        var trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(store);
        var sqs = SqsClient.builder().httpClientBuilder(UrlConnectionHttpClient.builder().tlsTrustManagersProvider(trust::getTrustManagers)).build();
        try {
            sqs.getQueueUrl(r -> r.queueName(args[0]));
            throw new AssertionError("the queue exists");
        } catch (QueueDoesNotExistException expected) {
        }
        var url = sqs.createQueue(r -> r.queueName(args[0])).queueUrl();
        var attributes = Map.of(
            "b.Blob", MessageAttributeValue.builder().dataType("Binary.gif").binaryValue(SdkBytes.fromByteArray(new byte[] {0, -1})).build(),
            "Text", MessageAttributeValue.builder().dataType("String").stringValue("gr\u00fc\u00df").build());
        sqs.sendMessageBatch(r -> r.queueUrl(url).entries(e -> e.id("a").messageBody("hello").messageAttributes(attributes)));
        sqs.receiveMessage(r -> r.queueUrl(url).messageAttributeNames("b.*").visibilityTimeout(0)).messages().get(0);
        var m = sqs.receiveMessage(r -> r.queueUrl(url).messageAttributeNames("All")).messages().get(0);
        if (!m.body().equals("hello") || !m.messageAttributes().equals(attributes)) throw new AssertionError(m);
        sqs.deleteMessage(r -> r.queueUrl(url).receiptHandle(m.receiptHandle()));
    }
}
