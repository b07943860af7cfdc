package dynamo

import (
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"penstock/event"
	"penstock/node/ingest/offsets"
)

const (
	throughKey = "#through"
	// maxSortKey is DynamoDB's limit in bytes. Only names that consist mostly of escapes exceed it.
	maxSortKey = 1024
	// tombstoneLife is far longer than any request can be on its way.
	tombstoneLife = 7 * 24 * time.Hour
)

type attributes = map[string]types.AttributeValue

func text(s string) types.AttributeValue { return &types.AttributeValueMemberS{Value: s} }

func number[N int64 | uint64](n N) types.AttributeValue {
	return &types.AttributeValueMemberN{Value: fmt.Sprint(n)}
}

func encode(clusterName string, item offsets.Item, now time.Time) attributes {
	a := attributes{
		"pk":           text(join(clusterName, item.Key.Channel)),
		"sk":           text(throughKey),
		"cluster_id":   text(item.Writer.ClusterID),
		"generation":   number(item.Writer.Generation),
		"commit_index": number(item.Index),
		"stamp":        number(item.Stamp),
	}
	if item.Key == offsets.Through {
		return a
	}

	key := join("offset", item.Key.Source, item.Key.Partition)
	if len(key) > maxSortKey {
		a["long_sk"] = text(key)
		key = fmt.Sprintf("offset#%x", sha256.Sum256([]byte(key)))
	}
	a["sk"] = text(key)

	if item.Removed {
		a["expires_at"] = number(now.Add(tombstoneLife).Unix())
		return a
	}

	payload := item.Offset.Append(nil)
	a["payload"] = &types.AttributeValueMemberB{Value: payload}
	a["payload_b64"] = text(base64.StdEncoding.EncodeToString(payload))
	return a
}

func decode(a attributes) (item offsets.Item, err error) {
	var errs [5]error
	item.Writer.ClusterID = scalar(a["cluster_id"])
	item.Writer.Generation, errs[0] = strconv.ParseUint(scalar(a["generation"]), 10, 64)
	item.Index, errs[1] = strconv.ParseUint(scalar(a["commit_index"]), 10, 64)
	item.Stamp, errs[2] = strconv.ParseInt(scalar(a["stamp"]), 10, 64)
	if scalar(a["sk"]) != throughKey {
		item.Key, errs[3] = decodeKey(a)
		item.Removed = a["payload"] == nil
		if !item.Removed {
			item.Offset, errs[4] = event.DecodeSourceOffset([]byte(scalar(a["payload"])))
		}
	}

	if err := errors.Join(errs[:]...); err != nil {
		return offsets.Item{}, fmt.Errorf("the item with pk %q and sk %q is malformed; delete it: %w", scalar(a["pk"]), scalar(a["sk"]), err)
	}
	return item, nil
}

func decodeKey(a attributes) (key offsets.Key, err error) {
	sk, long := a["long_sk"]
	if !long {
		sk = a["sk"]
	}

	parts := strings.Split(scalar(a["pk"])+"#"+scalar(sk), "#")
	if len(parts) != 5 || parts[1] == "" || parts[2] != "offset" {
		return key, errors.New("want CLUSTER#CHANNEL and offset#SOURCE#PARTITION")
	}

	for i := range parts {
		if parts[i], err = url.PathUnescape(parts[i]); err != nil {
			return key, err
		}
	}
	return offsets.Key{Channel: parts[1], Source: parts[3], Partition: parts[4]}, nil
}

// scalar returns "" for a missing attribute.
func scalar(v types.AttributeValue) string {
	switch v := v.(type) {
	case *types.AttributeValueMemberS:
		return v.Value
	case *types.AttributeValueMemberN:
		return v.Value
	case *types.AttributeValueMemberB:
		return string(v.Value)
	}
	return ""
}

// join puts # between the parts. It percent-encodes #, % and invalid UTF-8, which a DynamoDB string cannot hold.
func join(parts ...string) string {
	var b strings.Builder
	for i, s := range parts {
		if i > 0 {
			b.WriteByte('#')
		}
		for s != "" {
			r, size := utf8.DecodeRuneInString(s)
			if r == '#' || r == '%' || (r == utf8.RuneError && size == 1) {
				fmt.Fprintf(&b, "%%%02X", s[0])
			} else {
				b.WriteRune(r)
			}
			s = s[size:]
		}
	}
	return b.String()
}
