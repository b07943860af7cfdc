// Command example is a plugin. Its source follows a file of JSON lines. Its sink writes each event's data to a file.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"penstock/plugin"
)

func main() {
	plugin.Serve(map[string]plugin.Connector{"files": {Source: &source{}, Sink: &sink{}}})
}

type config struct {
	Path string `json:"path"`
}

func (config) Describe(in *plugin.Instance) (*plugin.Description, error) {
	var c config
	if err := in.DecodeConfig(&c); err != nil {
		return nil, err
	}
	if !filepath.IsAbs(c.Path) {
		return nil, errors.New("path: want an absolute path")
	}
	return &plugin.Description{Exactness: plugin.ExactnessOverwrite}, nil
}

func (c config) Check(_ context.Context, in *plugin.Instance) []*plugin.Finding {
	err := in.DecodeConfig(&c)
	if err == nil {
		_, err = os.Stat(c.Path)
	}
	return []*plugin.Finding{plugin.Checked("path", err)}
}

// source uses the position in the file as its checkpoint, and as the id of the line that starts there.
type source struct {
	config
	file     *os.File
	position int64
}

func (s *source) Open(_ context.Context, req *plugin.OpenSourceRequest) (_ plugin.Source, err error) {
	if err := req.Instance.DecodeConfig(&s.config); err != nil {
		return nil, err
	}

	if len(req.Checkpoint) > 0 {
		if s.position, err = strconv.ParseInt(string(req.Checkpoint), 10, 64); err != nil {
			return nil, err
		}
	}

	s.file, err = os.Open(s.Path)
	return s, err
}

func (s *source) Read(_ context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	batch := &plugin.SourceBatch{}
	start := s.position
	lines := bufio.NewReader(io.NewSectionReader(s.file, start, math.MaxInt64))
	for len(batch.Records) < int(req.MaxRecords) && s.position-start < int64(req.MaxBytes) {
		line, err := lines.ReadBytes('\n')
		if err == io.EOF {
			// If the last line is unfinished, the next Read picks it up again.
			break
		}
		if err != nil {
			return nil, err
		}

		// The node keeps a line that is not JSON as poison.
		batch.Records = append(batch.Records, &plugin.Record{Event: &plugin.Event{
			Id:       fmt.Sprint(s.position),
			Source:   "file:" + url.PathEscape(s.Path),
			Type:     "line",
			DataKind: plugin.DataJSON,
			Data:     line[:len(line)-1],
		}})
		s.position += int64(len(line))
	}
	if len(batch.Records) == 0 {
		time.Sleep(time.Duration(req.MaxWaitMs) * time.Millisecond)
		return nil, nil
	}

	batch.Checkpoint = fmt.Append(nil, s.position)
	return batch, nil
}

// A source for a queue would delete its messages in Ack, and its subscription in Cleanup.
func (s *source) Ack(context.Context, *plugin.AckRequest) error   { return nil }
func (s *source) Cleanup(context.Context, *plugin.Instance) error { return nil }
func (s *source) Close() error                                    { return s.file.Close() }

// sink delivers exactly once, because a duplicate delivery writes the same bytes under the same name.
type sink struct {
	plugin.NoSchema
	config
	prefix string
	dir    *os.File
}

func (s *sink) Open(_ context.Context, in *plugin.Instance) (_ plugin.Sink, err error) {
	if err := in.DecodeConfig(&s.config); err != nil {
		return nil, err
	}

	s.prefix = filepath.Join(s.Path, url.PathEscape(in.Key()))
	s.dir, err = os.Open(s.Path)
	return s, err
}

func (s *sink) Deliver(_ context.Context, batch *plugin.SinkBatch) ([]*plugin.Result, error) {
	var results []*plugin.Result
	for _, d := range batch.Deliveries {
		if len(d.Event.Data) == 0 {
			results = append(results, plugin.Failed(plugin.ClassPoison, errors.New("the event has no data")))
			continue
		}

		if err := s.write(d); err != nil {
			return nil, err // the node tries the whole batch again
		}
		results = append(results, plugin.Delivered())
	}
	return results, s.dir.Sync()
}

// write stores the event's data atomically, by renaming a temporary file.
func (s *sink) write(d *plugin.Delivery) error {
	f, err := os.CreateTemp(s.Path, ".tmp")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())

	_, err = f.Write(d.Event.Data)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}

	return os.Rename(f.Name(), fmt.Sprintf("%s-%d.data", s.prefix, d.Seq))
}

func (s *sink) Close() error { return s.dir.Close() }
