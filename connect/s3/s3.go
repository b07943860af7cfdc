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

// maxPrefix leaves space for the name in a key of 1024 bytes.
const maxPrefix = 900

type settings struct {
	awsconfig.Settings
	Bucket      string `json:"bucket"`
	Prefix      string `json:"prefix"`
	Format      string `json:"format"`
	Compression string `json:"compression"`
	Folders     string `json:"folders"`
	PathStyle   bool   `json:"path_style"`
}

var formats = map[string]format{"ndjson": ndjson{}, "parquet": parquetFormat{}}

// folders has the layout of an event's time in the key of its object. Query engines read the names as Hive partitions.
var folders = map[string]string{"none": "", "day": "date=2006-01-02/", "hour": "date=2006-01-02/hour=15/"}

func readSettings(in *plugin.Instance) (settings, error) {
	s := settings{Format: "ndjson", Compression: "none", Folders: "none"}
	if err := in.DecodeConfig(&s); err != nil {
		return s, err
	}

	_, knownFolders := folders[s.Folders]
	_, compresses := compressions[s.Compression]
	switch {
	case s.Bucket == "" || strings.Contains(s.Bucket, "/"):
		return s, errors.New("bucket must be the name of a bucket, without s3:// or a path")
	case len(s.Prefix) > maxPrefix || strings.HasPrefix(s.Prefix, "/"):
		return s, fmt.Errorf("prefix must have at most %d bytes, and must not begin with /", maxPrefix)
	case formats[s.Format] == nil:
		return s, fmt.Errorf("format is %q: want ndjson or parquet", s.Format)
	case !compresses && s.Compression != "none":
		return s, fmt.Errorf("compression is %q: want none, gzip or zstd", s.Compression)
	case compresses && s.Format != "ndjson":
		return s, errors.New("compression applies to the format ndjson; Parquet's pages are always compressed")
	case !knownFolders:
		return s, fmt.Errorf("folders is %q: want none, day or hour", s.Folders)
	}
	return s, s.Validate()
}

func (s settings) format() format {
	if c, ok := compressions[s.Compression]; ok {
		return c
	}
	return formats[s.Format]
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
	return []*plugin.Finding{
		plugin.Checked("list bucket "+s.bucket.name, s.bucket.list(ctx)),
		plugin.Warning("write", errors.New("not tested, because a check writes nothing; the sink tests it before its first delivery")),
	}
}

// Open rejects a server that ignores If-None-Match, or that changes a body.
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
