// Package s3 writes each batch as one object, NDJSON or Parquet. docs/guides/connectors/s3.md is its manual.
//
// The name of an object comes from the batch id, and an object is never replaced. So each event is in the bucket
// once, however often it is delivered.
package s3

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"penstock/connect/internal/awsconfig"
	"penstock/plugin"
)

// maxPrefix leaves room for the name in a key of 1024 bytes.
const maxPrefix = 900

type settings struct {
	awsconfig.Settings
	Bucket    string `json:"bucket"`
	Prefix    string `json:"prefix"`
	Format    string `json:"format"`
	PathStyle bool   `json:"path_style"`
}

var formats = map[string]format{"ndjson": ndjson{}, "parquet": parquetFormat{}}

func readSettings(in *plugin.Instance) (settings, error) {
	s := settings{Format: "ndjson"}
	if err := in.DecodeConfig(&s); err != nil {
		return s, err
	}
	switch {
	case s.Bucket == "" || strings.Contains(s.Bucket, "/"):
		return s, errors.New("bucket must be the name of a bucket, without s3:// or a path")
	case len(s.Prefix) > maxPrefix || strings.HasPrefix(s.Prefix, "/"):
		return s, fmt.Errorf("prefix must have at most %d bytes, and must not begin with /", maxPrefix)
	case formats[s.Format] == nil:
		return s, fmt.Errorf("format is %q: want ndjson or parquet", s.Format)
	}
	return s, s.Validate()
}

// Sink implements plugin.SinkConnector.
type Sink struct{}

// Describe validates the configuration.
func (Sink) Describe(in *plugin.Instance) (*plugin.Description, error) {
	s, err := readSettings(in)
	return &plugin.Description{Exactness: plugin.ExactnessOverwrite, PreparesSchemas: s.Format == "parquet"}, err
}

// Check lists the prefix. Only Open finds out whether the sink may write, because a check changes nothing.
func (Sink) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	s, err := newSink(ctx, in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("config", err)}
	}
	return []*plugin.Finding{plugin.Checked("list bucket "+s.bucket.name, s.bucket.list(ctx))}
}

// Open refuses a server that ignores If-None-Match.
func (Sink) Open(ctx context.Context, in *plugin.Instance) (plugin.Sink, error) {
	s, err := newSink(ctx, in)
	if err != nil {
		return nil, err
	}
	if err := s.bucket.probe(ctx); err != nil {
		return nil, err
	}
	return s, nil
}
