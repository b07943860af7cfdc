package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Sizes of a record batch, in bytes.
const (
	batchOverhead   = 128
	maxBatchBytes   = 96 << 20 // above the largest event, and below the client's limit for a request
	marksBatchBytes = 64 << 10
)

// prepareTopics creates the topic of the marks if necessary. It returns the size limit of the events' topic.
func prepareTopics(ctx context.Context, client *kgo.Client, cfg sinkConfig) (maxBytes int, err error) {
	admin := kadm.NewClient(client)
	if maxBytes, err = maxBytesOf(ctx, admin, cfg.Topic); err != nil {
		return 0, err
	}

	if err = requireCompaction(ctx, admin, cfg.MarksTopic); errors.Is(err, kerr.UnknownTopicOrPartition) {
		err = createMarksTopic(ctx, admin.CreateTopics, cfg.MarksTopic)
	}
	return maxBytes, err
}

func maxBytesOf(ctx context.Context, admin *kadm.Client, topic string) (int, error) {
	limit, err := topicSetting(ctx, admin, topic, "max.message.bytes")
	if err != nil {
		return 0, err
	}

	n, err := strconv.Atoi(limit)
	if err != nil {
		return 0, fmt.Errorf("read max.message.bytes of topic %s: %w", topic, err)
	}
	return n, nil
}

// createFunc is CreateTopics or ValidateCreateTopics of kadm.Client.
type createFunc func(ctx context.Context, partitions int32, replicas int16, configs map[string]*string, topics ...string) (kadm.CreateTopicResponses, error)

// createMarksTopic asks for short-lived segments. Each new producer reads the whole topic, and Kafka compacts only
// closed segments.
func createMarksTopic(ctx context.Context, create createFunc, topic string) error {
	const brokerDefault = -1
	settings := map[string]*string{"cleanup.policy": new("compact"), "segment.ms": new("600000")}
	resp, err := create(ctx, 1, brokerDefault, settings, topic)

	// Another emitter may have created the topic first.
	if err = cmp.Or(err, resp.Error()); err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
		return fmt.Errorf("create topic %s: %w", topic, err)
	}
	return nil
}

func requireCompaction(ctx context.Context, admin *kadm.Client, topic string) error {
	policy, err := topicSetting(ctx, admin, topic, "cleanup.policy")
	if err != nil {
		return err
	}
	if policy != "compact" {
		return fmt.Errorf("topic %s has cleanup.policy=%s, so Kafka would delete marks; set it to compact", topic, policy)
	}
	return nil
}

func topicSetting(ctx context.Context, admin *kadm.Client, topic, key string) (string, error) {
	all, err := admin.DescribeTopicConfigs(ctx, topic)
	described, missing := all.On(topic, nil)
	if err = cmp.Or(err, missing, described.Err); err != nil {
		return "", fmt.Errorf("describe topic %s: %w", topic, err)
	}

	if value := settingOf(described, key); value != "" {
		return value, nil
	}
	return "", fmt.Errorf("describe topic %s: the broker does not report %s", topic, key)
}

func settingOf(described kadm.ResourceConfig, key string) string {
	for _, setting := range described.Configs {
		if setting.Key == key {
			return setting.MaybeValue()
		}
	}
	return ""
}
