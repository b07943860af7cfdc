// Package dynamo implements offsets.Table for Amazon DynamoDB. docs/reference/offsets.md has the layout of the items.
package dynamo

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/smithy-go"

	"penstock/internal/awsconfig"
	"penstock/node/ingest/offsets"
)

// requestTimeout includes the SDK's retries. They are safe, because the fence rejects a duplicate write.
const requestTimeout = 10 * time.Second

// fence is the condition of every write. It needs no Raft term, because all leaders of one cluster have the same value at
// the same index.
const fence = "attribute_not_exists(commit_index) OR generation < :g OR (generation = :g AND cluster_id = :c AND commit_index < :i)"

// Config names an existing table, and the cluster whose items are meant.
type Config struct {
	Table, ClusterName string
	Region, Endpoint   string // optional
}

// Table implements offsets.Table.
type Table struct {
	cfg       Config
	client    *dynamodb.Client
	transport *http.Transport
}

// Open sends no request, so a node can start while the table or the source of its credentials is down.
func Open(ctx context.Context, cfg Config) (*Table, error) {
	shared, transport, err := awsconfig.Load(ctx, cfg.Region)
	if err != nil {
		return nil, err
	}

	client := dynamodb.NewFromConfig(shared, func(o *dynamodb.Options) {
		if cfg.Endpoint != "" {
			o.BaseEndpoint = &cfg.Endpoint
		}
	})
	return &Table{cfg, client, transport}, nil
}

// Close closes idle connections.
func (t *Table) Close() { t.transport.CloseIdleConnections() }

// Put implements offsets.Table.
func (t *Table) Put(ctx context.Context, item offsets.Item) (offsets.Item, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	a := encode(t.cfg.ClusterName, item, time.Now())
	_, err := t.client.PutItem(ctx, &dynamodb.PutItemInput{
		TableName:                 &t.cfg.Table,
		Item:                      a,
		ConditionExpression:       new(fence),
		ExpressionAttributeValues: attributes{":g": a["generation"], ":c": a["cluster_id"], ":i": a["commit_index"]},
	})
	if err == nil {
		return item, nil
	}
	if _, rejected := errors.AsType[*types.ConditionalCheckFailedException](err); !rejected {
		return offsets.Item{}, fmt.Errorf("write to table %s: %w", t.cfg.Table, err)
	}

	// Not every compatible server can return the stored item with its rejection.
	return t.get(ctx, item.Key)
}

// Owner implements offsets.Table.
func (t *Table) Owner(ctx context.Context) (offsets.Item, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return t.get(ctx, offsets.Through)
}

// get reads an item, and returns the zero Item if there is none.
//
// It also detects a table with the wrong keys. A write to a table without the sort key would succeed and replace other
// items, but a read must name exactly the table's keys. Checking this way needs no permission to describe the table.
func (t *Table) get(ctx context.Context, key offsets.Key) (offsets.Item, error) {
	a := encode(t.cfg.ClusterName, offsets.Item{Key: key}, time.Time{})
	out, err := t.client.GetItem(ctx, &dynamodb.GetItemInput{
		TableName:      &t.cfg.Table,
		Key:            attributes{"pk": a["pk"], "sk": a["sk"]},
		ConsistentRead: new(true),
	})
	if e, ok := errors.AsType[smithy.APIError](err); ok && e.ErrorCode() == "ValidationException" {
		err = fmt.Errorf("%w (%s)", offsets.ErrWrongKeys, e.ErrorMessage())
	}
	if err != nil {
		return offsets.Item{}, fmt.Errorf("read from table %s: %w", t.cfg.Table, err)
	}

	if len(out.Item) == 0 {
		return offsets.Item{}, nil
	}
	return decode(out.Item)
}

// Scan implements offsets.Table. A query could not find the items of deleted channels.
func (t *Table) Scan(ctx context.Context, visit func(offsets.Item)) error {
	// Read one item first, because that checks the table's keys.
	if _, err := t.Owner(ctx); err != nil {
		return err
	}

	pages := dynamodb.NewScanPaginator(t.client, &dynamodb.ScanInput{
		TableName:                 &t.cfg.Table,
		ConsistentRead:            new(true),
		FilterExpression:          new("begins_with(pk, :p)"),
		ExpressionAttributeValues: attributes{":p": text(join(t.cfg.ClusterName, ""))},
	})
	for pages.HasMorePages() {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		page, err := pages.NextPage(ctx)
		cancel()
		if err != nil {
			return fmt.Errorf("scan table %s: %w", t.cfg.Table, err)
		}

		for _, a := range page.Items {
			item, err := decode(a)
			if err != nil {
				return err
			}
			visit(item)
		}
	}
	return nil
}
