// Command example is a plugin. Its source follows a file of JSON lines. Its sink writes each event's data to a file.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"net/url"
	"os"
	"path/filepath"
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

// checkpoint identifies the last line that was read, so that the source notices most truncations and replacements.
type checkpoint struct {
	Gaps       int // is part of each id, because positions repeat after a gap
	Start, End int64
	Checksum   uint32
}

type source struct {
	config
	last    checkpoint
	skipped bool
}

func (s *source) Open(_ context.Context, req *plugin.OpenSourceRequest) (plugin.Source, error) {
	if len(req.Checkpoint) > 0 {
		if err := json.Unmarshal(req.Checkpoint, &s.last); err != nil {
			return nil, err
		}
	}
	if req.SkipGap {
		s.last, s.skipped = checkpoint{Gaps: s.last.Gaps + 1}, true
	}
	return s, req.Instance.DecodeConfig(&s.config)
}

func (s *source) Read(_ context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	file, err := os.Open(s.Path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	lines := bufio.NewReader(io.NewSectionReader(file, s.last.Start, math.MaxInt64))
	lastLine, err := io.ReadAll(io.LimitReader(lines, s.last.End-s.last.Start))
	if err != nil {
		return nil, err
	}
	if crc32.ChecksumIEEE(lastLine) != s.last.Checksum {
		return nil, plugin.Gap(fmt.Errorf("the file was truncated or replaced, so lines after byte %d may be missing", s.last.End))
	}

	batch := &plugin.SourceBatch{}
	limit := s.last.End + int64(req.MaxBytes)
	for len(batch.Records) < int(req.MaxRecords) && s.last.End < limit {
		line, err := lines.ReadBytes('\n')
		if err == io.EOF {
			// If the last line is unfinished, the next Read picks it up again.
			break
		}
		if err != nil {
			return nil, err
		}

		s.last.Start = s.last.End
		s.last.End += int64(len(line))
		s.last.Checksum = crc32.ChecksumIEEE(line)

		// The node keeps a line that is not JSON as poison.
		batch.Records = append(batch.Records, &plugin.Record{Event: &plugin.Event{
			Id:       fmt.Sprintf("%d-%d", s.last.Gaps, s.last.Start),
			Source:   "file:" + url.PathEscape(s.Path),
			Type:     "line",
			DataKind: plugin.DataJSON,
			Data:     line[:len(line)-1],
		}})
	}
	if len(batch.Records) == 0 && !s.skipped {
		time.Sleep(time.Duration(req.MaxWaitMs) * time.Millisecond)
		return nil, nil
	}

	// A skip ends with the next checkpoint, even if there are no records.
	s.skipped = false
	batch.Checkpoint, err = json.Marshal(s.last)
	return batch, err
}

// A source for a queue would delete its messages in Ack, and its subscription in Cleanup.
func (s *source) Ack(context.Context, *plugin.AckRequest) error   { return nil }
func (s *source) Cleanup(context.Context, *plugin.Instance) error { return nil }
func (s *source) Close() error                                    { return nil }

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
			if batch.Parks {
				break // The event stays pending, so the later ones must not overtake it.
			}
			continue
		}

		if err := s.write(d); err != nil {
			return nil, err // the node tries the whole batch again
		}
		results = append(results, plugin.Delivered())
	}

	for len(results) < len(batch.Deliveries) {
		results = append(results, plugin.Failed(plugin.ClassTransient, errors.New("an earlier event failed")))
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
