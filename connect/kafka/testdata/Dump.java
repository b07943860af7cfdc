import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Prints the committed records of topics, one on a line: TOPIC KEY VALUE HEADER=VALUE... Usage: BROKER TOPIC... */
public class Dump {
    static String show(byte[] b) {
        return b == null ? "null" : "x" + HexFormat.of().formatHex(b);
    }

    public static void main(String[] args) {
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "isolation.level", "read_committed");
        try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            var partitions = new ArrayList<TopicPartition>();
            for (String topic : List.of(args).subList(1, args.length)) {
                consumer.partitionsFor(topic).forEach(p -> partitions.add(new TopicPartition(topic, p.partition())));
            }
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            var ends = consumer.endOffsets(partitions);
            while (partitions.stream().anyMatch(p -> consumer.position(p) < ends.get(p))) {
                for (var r : consumer.poll(Duration.ofMillis(100))) {
                    var line = new StringJoiner(" ").add(r.topic()).add(show(r.key())).add(show(r.value()));
                    for (Header h : r.headers()) {
                        line.add(h.key() + "=" + show(h.value()));
                    }
                    System.out.println(line);
                }
            }
        }
    }
}
