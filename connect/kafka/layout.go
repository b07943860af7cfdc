package kafka

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

type partition struct {
	topic  string
	number int32
}

// String returns the partition's name in Penstock's offsets.
func (p partition) String() string { return p.topic + "/" + strconv.Itoa(int(p.number)) }

// bounds are the first offset of a partition, and its last stable offset: the end for a read_committed consumer.
type bounds struct{ start, end int64 }

// layout describes the topics at one moment. Nobody modifies it.
type layout struct {
	// uris has the CloudEvents source of each topic. It names the cluster and the topic's id, because offsets mean
	// something only together with both.
	uris       map[string]string
	partitions map[partition]bounds
}

func fetchLayout(ctx context.Context, client *kgo.Client, topics []string) (*layout, error) {
	admin := kadm.NewClient(client)
	meta, err := admin.Metadata(ctx, topics...)
	if err != nil {
		return nil, fmt.Errorf("read metadata: %w", err)
	}
	l := &layout{uris: map[string]string{}, partitions: map[partition]bounds{}}
	for name, t := range meta.Topics {
		if t.Err != nil {
			return nil, fmt.Errorf("topic %s: %w", name, t.Err)
		}
		l.uris[name] = fmt.Sprintf("kafka://%s/%s/%x", url.PathEscape(meta.Cluster), name, t.ID[:])
	}
	starts, err := admin.ListStartOffsets(ctx, topics...)
	if err = cmp.Or(err, starts.Error()); err != nil {
		return nil, fmt.Errorf("list start offsets: %w", err)
	}
	ends, err := admin.ListCommittedOffsets(ctx, topics...)
	if err = cmp.Or(err, ends.Error()); err != nil {
		return nil, fmt.Errorf("list end offsets: %w", err)
	}
	starts.Each(func(start kadm.ListedOffset) {
		if end, ok := ends.Lookup(start.Topic, start.Partition); ok {
			l.partitions[partition{start.Topic, start.Partition}] = bounds{start.Offset, end.Offset}
		}
	})
	return l, nil
}
