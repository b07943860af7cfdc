package kafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"penstock/plugin"
)

// Check tries the login, the topics and their ACLs.
func (Source) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	cfg, err := sourceConfigOf(in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("configuration", err)}
	}
	return cfg.check(ctx, func(ctx context.Context, client *kgo.Client) (findings []*plugin.Finding) {
		for _, topic := range cfg.Topics {
			findings = append(findings, plugin.Checked("topic "+topic, checkTopic(ctx, client, topic, kmsg.ACLOperationRead)))
		}
		l, err := fetchLayout(ctx, client, cfg.Topics)
		if err == nil {
			err = l.incomplete()
		}
		return append(findings, plugin.Checked("offsets of all partitions", err))
	})
}

// Check begins no transaction, because that would fence a running emitter.
func (Sink) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	cfg, err := sinkConfigOf(in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("configuration", err)}
	}
	return cfg.check(ctx, func(ctx context.Context, client *kgo.Client) []*plugin.Finding {
		return []*plugin.Finding{
			plugin.Checked("topic "+cfg.Topic, checkTopic(ctx, client, cfg.Topic, kmsg.ACLOperationWrite, kmsg.ACLOperationDescribeConfigs)),
			plugin.Checked("topic "+cfg.MarksTopic, checkMarksTopic(ctx, client, cfg.MarksTopic)),
			plugin.Checked("transaction coordinator", checkCoordinator(ctx, client, cfg.TransactionalIDPrefix+"check")),
		}
	})
}

// checkTopic requires that the topic exists, and that its ACLs allow the operations.
func checkTopic(ctx context.Context, client *kgo.Client, topic string, needed ...kmsg.ACLOperation) error {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics, req.IncludeTopicAuthorizedOperations = []kmsg.MetadataRequestTopic{{Topic: &topic}}, true
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return err
	}
	for _, t := range resp.Topics {
		if err := kerr.ErrorForCode(t.ErrorCode); err != nil {
			return err
		}
		for _, operation := range needed {
			if t.AuthorizedOperations > 0 && t.AuthorizedOperations&(1<<operation) == 0 { // not every broker reports them
				return fmt.Errorf("no ACL allows %v on this topic", operation)
			}
		}
	}
	return nil
}

func checkMarksTopic(ctx context.Context, client *kgo.Client, topic string) error {
	err := checkTopic(ctx, client, topic, kmsg.ACLOperationRead, kmsg.ACLOperationWrite)
	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		return createMarksTopic(ctx, kadm.NewClient(client).ValidateCreateTopics, topic)
	case err != nil:
		return err
	}
	return requireCompaction(ctx, kadm.NewClient(client), topic)
}

func checkCoordinator(ctx context.Context, client *kgo.Client, transactionalID string) error {
	return kadm.NewClient(client).FindTxnCoordinators(ctx, transactionalID).Error()
}
