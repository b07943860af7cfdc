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
			acls, exists := checkTopic(ctx, client, topic, kmsg.ACLOperationRead)
			findings = append(findings, finding("topic "+topic, cmp.Or(exists, acls)))
		}
		if cfg.Group != "" {
			findings = append(findings, finding("ACL of group "+cfg.Group, checkGroup(ctx, client, cfg.Group)))
		}
		l, err := fetchLayout(ctx, client, cfg.Topics)
		if err == nil {
			err = l.incomplete()
		}
		findings = append(findings, plugin.Checked("offsets of all partitions", err))
		return append(findings, warnOfCompaction(ctx, client, cfg.Topics)...)
	})
}

// warnOfCompaction says nothing without the ACL DescribeConfigs, which a source does not need.
func warnOfCompaction(ctx context.Context, client *kgo.Client, topics []string) (findings []*plugin.Finding) {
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

// Check begins no transaction, because that would fence a running emitter.
func (Sink) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	cfg, err := sinkConfigOf(in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("configuration", err)}
	}
	return cfg.check(ctx, func(ctx context.Context, client *kgo.Client) []*plugin.Finding {
		acls, exists := checkTopic(ctx, client, cfg.Topic, kmsg.ACLOperationWrite, kmsg.ACLOperationDescribeConfigs)
		return []*plugin.Finding{
			finding("topic "+cfg.Topic, cmp.Or(exists, acls)),
			finding("topic "+cfg.MarksTopic, checkMarksTopic(ctx, client, cfg.MarksTopic)),
			finding("transactional id", checkTransactionalID(ctx, client, cfg.TransactionalIDPrefix+"check")),
			finding("transaction_timeout", checkTimeout(ctx, client, time.Duration(cfg.TransactionTimeout))),
		}
	})
}

// checkTopic tests separately that the ACLs allow the operations, and that the topic exists.
func checkTopic(ctx context.Context, client *kgo.Client, topic string, needed ...kmsg.ACLOperation) (acls, exists error) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics, req.IncludeTopicAuthorizedOperations = []kmsg.MetadataRequestTopic{{Topic: &topic}}, true
	resp, err := req.RequestWith(ctx, client)
	if err != nil || len(resp.Topics) == 0 {
		return nil, cmp.Or(err, error(kerr.UnknownTopicOrPartition))
	}
	allowed, exists := resp.Topics[0].AuthorizedOperations, kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	if allowed <= 0 {
		return fmt.Errorf("%w: the broker does not say whether ACLs allow %v", errUntested, needed), exists
	}
	var missing []string
	for _, operation := range needed {
		if allowed&(1<<operation) == 0 {
			missing = append(missing, operation.String())
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("no ACL allows %s on this topic", strings.Join(missing, ", ")), exists
	}
	return nil, exists
}

func checkMarksTopic(ctx context.Context, client *kgo.Client, topic string) error {
	acls, err := checkTopic(ctx, client, topic, kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationDescribeConfigs)
	switch admin := kadm.NewClient(client); {
	case acls != nil && !errors.Is(acls, errUntested):
		return acls
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		err = createMarksTopic(ctx, admin.ValidateCreateTopics, topic)
	case err == nil:
		err = requireCompaction(ctx, admin, topic)
	}
	return cmp.Or(err, acls)
}

// checkGroup sends the heartbeat of a member that does not exist. Kafka tests the ACL Read before it notices that.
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

// checkTransactionalID asks for a producer with a timeout of 0. Kafka tests the ACL Write before it rejects that.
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
		switch limit, unknown := strconv.ParseInt(settingOf(broker, key), 10, 64); {
		case unknown != nil:
		case timeout.Milliseconds() > limit:
			return fmt.Errorf("it is %s, but the broker's %s is %d; lower transaction_timeout", timeout, key, limit)
		default:
			err = nil
		}
	}
	return err
}
