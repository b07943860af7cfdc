package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"penstock/plugin"
)

// errUntested marks the result of a step that has neither passed nor failed.
var errUntested = errors.New("not tested")

func finding(subject string, err error) *plugin.Finding {
	if errors.Is(err, errUntested) {
		return plugin.Warning(subject, err)
	}
	return plugin.Checked(subject, err)
}

// Check tries the login, the topics, the group and their ACLs.
func (Source) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	cfg, err := sourceConfigOf(in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("configuration", err)}
	}

	return cfg.check(ctx, func(ctx context.Context, client *kgo.Client) (findings []*plugin.Finding) {
		for _, topic := range cfg.Topics {
			aclErr, topicErr := checkTopic(ctx, client, topic, kmsg.ACLOperationRead)
			findings = append(findings, finding("topic "+topic, cmp.Or(topicErr, aclErr)))
		}
		if cfg.Group != "" {
			findings = append(findings, finding("ACL of group "+cfg.Group, checkGroup(ctx, client, cfg.Group)))
		}

		l, err := fetchLayout(ctx, client, cfg.Topics)
		if err == nil {
			err = l.incomplete()
		}
		findings = append(findings, plugin.Checked("offsets of all partitions", err))
		return append(findings, compactionWarnings(ctx, client, cfg.Topics)...)
	})
}

// compactionWarnings returns a warning for each compacted topic. It finds none without the DescribeConfigs ACL, which a
// source does not otherwise need.
func compactionWarnings(ctx context.Context, client *kgo.Client, topics []string) (findings []*plugin.Finding) {
	described, _ := kadm.NewClient(client).DescribeTopicConfigs(ctx, topics...)
	for _, topic := range described {
		if strings.Contains(settingOf(topic, "cleanup.policy"), "compact") {
			findings = append(findings, plugin.Warning("tombstones in "+topic.Name, fmt.Errorf(
				"the source misses deletes without notice if it is behind by more than delete.retention.ms, which is %s",
				settingOf(topic, "delete.retention.ms"))))
		}
	}
	return findings
}

// Check tests the login, the topics and the transaction settings. It does not begin a transaction, because that would fence
// a running emitter.
func (Sink) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	cfg, err := sinkConfigOf(in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("configuration", err)}
	}

	return cfg.check(ctx, func(ctx context.Context, client *kgo.Client) []*plugin.Finding {
		aclErr, topicErr := checkTopic(ctx, client, cfg.Topic, kmsg.ACLOperationWrite, kmsg.ACLOperationDescribeConfigs)
		return []*plugin.Finding{
			finding("topic "+cfg.Topic, cmp.Or(topicErr, aclErr)),
			finding("topic "+cfg.MarksTopic, checkMarksTopic(ctx, client, cfg.MarksTopic)),
			finding("transactional id", checkTransactionalID(ctx, client, cfg.TransactionalIDPrefix+"check")),
			finding("transaction_timeout", checkTimeout(ctx, client, time.Duration(cfg.TransactionTimeout))),
		}
	})
}

// checkTopic tests separately that the ACLs allow the operations, and that the topic exists.
func checkTopic(ctx context.Context, client *kgo.Client, topic string, needed ...kmsg.ACLOperation) (aclErr, topicErr error) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
	req.IncludeTopicAuthorizedOperations = true
	resp, err := req.RequestWith(ctx, client)
	if err != nil || len(resp.Topics) == 0 {
		return nil, cmp.Or(err, error(kerr.UnknownTopicOrPartition))
	}

	allowed, topicErr := resp.Topics[0].AuthorizedOperations, kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	if allowed <= 0 {
		return fmt.Errorf("%w: the broker does not say whether ACLs allow %v", errUntested, needed), topicErr
	}

	var missing []string
	for _, operation := range needed {
		if allowed&(1<<operation) == 0 {
			missing = append(missing, operation.String())
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("no ACL allows %s on this topic", strings.Join(missing, ", ")), topicErr
	}
	return nil, topicErr
}

func checkMarksTopic(ctx context.Context, client *kgo.Client, topic string) error {
	aclErr, err := checkTopic(ctx, client, topic, kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationDescribeConfigs)
	switch admin := kadm.NewClient(client); {
	case aclErr != nil && !errors.Is(aclErr, errUntested):
		return aclErr
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		err = createMarksTopic(ctx, admin.ValidateCreateTopics, topic)
	case err == nil:
		err = requireCompaction(ctx, admin, topic)
	}
	return cmp.Or(err, aclErr)
}

// checkGroup tests the group's Read ACL by sending a heartbeat for a member that does not exist. Kafka checks the ACL
// before it looks up the member.
func checkGroup(ctx context.Context, client *kgo.Client, group string) error {
	req := kmsg.NewPtrHeartbeatRequest()
	req.Group, req.MemberID = group, "penstock-check"

	err := awaitCoordinator(ctx, func() error {
		resp, err := req.RequestWith(ctx, client)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.ErrorCode)
	})

	switch {
	case isAny(err, kerr.UnknownMemberID, kerr.GroupIDNotFound):
		return nil
	case errors.Is(err, kerr.GroupAuthorizationFailed):
		return fmt.Errorf("no ACL allows READ on this group: %w", err)
	}
	return err
}

// checkTransactionalID tests the Write ACL on id by requesting a producer with an invalid timeout of 0. Kafka checks the
// ACL before it rejects the timeout.
func checkTransactionalID(ctx context.Context, client *kgo.Client, id string) error {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionalID = &id

	err := awaitCoordinator(ctx, func() error {
		resp, err := req.RequestWith(ctx, client)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.ErrorCode)
	})

	switch {
	case errors.Is(err, kerr.InvalidTransactionTimeout):
		return nil
	case errors.Is(err, kerr.TransactionalIDAuthorizationFailed):
		return fmt.Errorf("no ACL allows WRITE on %s: %w", id, err)
	}
	return err
}

func checkTimeout(ctx context.Context, client *kgo.Client, timeout time.Duration) error {
	const key = "transaction.max.timeout.ms"
	admin := kadm.NewClient(client)
	brokers, _ := admin.ListBrokers(ctx)
	described, _ := admin.DescribeBrokerConfigs(ctx, brokers.NodeIDs()...)

	err := fmt.Errorf("%w: reading the broker's %s needs the ACL DescribeConfigs on the cluster", errUntested, key)
	for _, broker := range described {
		limit, parseErr := strconv.ParseInt(settingOf(broker, key), 10, 64)
		if parseErr != nil {
			continue
		}
		if timeout.Milliseconds() > limit {
			return fmt.Errorf("it is %s, but the broker's %s is %d; lower transaction_timeout", timeout, key, limit)
		}
		err = nil
	}
	return err
}
