package kafka

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

type partition struct {
	topic  string
	number int32
}

func (p partition) String() string { return p.topic + "/" + strconv.Itoa(int(p.number)) }

// bounds are the first offset of a partition, and its last stable offset: the end for a read_committed consumer.
type bounds struct {
	start, end int64
	leader     int32
}

// layout is an immutable snapshot of the topics and their partitions.
type layout struct {
	// uris has the CloudEvents source of each topic. It names the cluster and the topic's id, because offsets mean
	// something only together with both.
	uris       map[string]string
	ids        map[string][16]byte
	taken      time.Time // before its first request
	partitions map[partition]bounds
	// unavailable has the other partitions, such as those without a leader.
	unavailable map[partition]error
}

// fetchLayout reads the current layout of the topics. It fails if a topic is missing or no partition is available.
func fetchLayout(ctx context.Context, client *kgo.Client, topics []string) (*layout, error) {
	admin := kadm.NewClient(client)
	taken := time.Now()
	meta, err := admin.Metadata(ctx, topics...)
	if err != nil {
		return nil, fmt.Errorf("read metadata: %w", err)
	}

	l := &layout{
		uris:        map[string]string{},
		ids:         map[string][16]byte{},
		taken:       taken,
		partitions:  map[partition]bounds{},
		unavailable: map[partition]error{},
	}
	for name, t := range meta.Topics {
		if t.Err != nil {
			return nil, fmt.Errorf("topic %s: %w", name, t.Err)
		}
		l.ids[name] = t.ID
		l.uris[name] = fmt.Sprintf("kafka://%s/%s/%x", url.PathEscape(meta.Cluster), name, t.ID[:])
	}

	starts, startsErr := admin.ListStartOffsets(ctx, topics...)
	ends, endsErr := admin.ListCommittedOffsets(ctx, topics...)
	meta.Topics.EachPartition(func(d kadm.PartitionDetail) {
		p := partition{d.Topic, d.Partition}
		start, startErr := offsetOf(p, starts, startsErr)
		end, endErr := offsetOf(p, ends, endsErr)
		if err := cmp.Or(startErr, endErr, leaderErr(d)); err != nil {
			l.unavailable[p] = fmt.Errorf("list the offsets of partition %v: %w", p, cmp.Or(d.Err, err))
			return
		}
		l.partitions[p] = bounds{start, end, d.Leader}
	})

	if err := l.incomplete(); err != nil && len(l.partitions) == 0 {
		return nil, err
	}
	return l, nil
}

func leaderErr(d kadm.PartitionDetail) error {
	if d.Leader < 0 {
		return kerr.LeaderNotAvailable
	}
	return nil
}

// offsetOf looks p up in the result of a request that may have failed for some brokers.
func offsetOf(p partition, listed kadm.ListedOffsets, failure error) (int64, error) {
	if o, ok := listed.Lookup(p.topic, p.number); ok {
		return o.Offset, o.Err
	}
	return 0, cmp.Or(failure, error(kerr.UnknownTopicOrPartition))
}

// incomplete returns the error of the first unavailable partition, or nil.
func (l *layout) incomplete() error {
	if len(l.unavailable) == 0 {
		return nil
	}
	return l.unavailable[slices.MinFunc(slices.Collect(maps.Keys(l.unavailable)), comparePartitions)]
}
