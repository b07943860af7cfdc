package salvage

import (
	"errors"
	"fmt"
	"os"

	"github.com/hashicorp/raft"

	"penstock/node/storage/backup/archive"
)

// spool is a logread.Log in a temporary file. The file has decrypted payloads of all channels, so it is unlinked at
// once, and not even a killed process leaves it behind.
type spool struct {
	file  *os.File
	first uint64  // add ignores lower indexes
	ends  []int64 // of each entry in the file; an entry without a command is empty
}

func newSpool(dir string) (*spool, error) {
	file, err := os.CreateTemp(dir, "penstock-restore-")
	if err != nil {
		return nil, fmt.Errorf("create a temporary file: %w", err)
	}
	if err := os.Remove(file.Name()); err != nil {
		return nil, errors.Join(fmt.Errorf("unlink the temporary file: %w", err), file.Close())
	}
	return &spool{file: file}, nil
}

func (s *spool) add(e archive.Entry) error {
	if e.Index < s.first {
		return nil
	}

	// Entries without a command may be missing before the one of the deletion.
	end := s.start(len(s.ends))
	for s.first+uint64(len(s.ends)) < e.Index {
		s.ends = append(s.ends, end)
	}

	if e.Command {
		if _, err := s.file.WriteAt(e.Data, end); err != nil {
			return fmt.Errorf("write the log to a temporary file: %w", err)
		}
		end += int64(len(e.Data))
	}
	s.ends = append(s.ends, end)
	return nil
}

func (s *spool) start(i int) int64 {
	if i == 0 {
		return 0
	}
	return s.ends[i-1]
}

// FirstIndex implements logread.Log.
func (s *spool) FirstIndex() (uint64, error) { return s.first, nil }

// GetLog implements logread.Log.
func (s *spool) GetLog(index uint64, out *raft.Log) error {
	if index < s.first || index-s.first >= uint64(len(s.ends)) {
		return raft.ErrLogNotFound
	}
	i := int(index - s.first)

	*out = raft.Log{Index: index, Type: raft.LogNoop}
	if size := s.ends[i] - s.start(i); size > 0 {
		out.Type = raft.LogCommand
		out.Data = make([]byte, size)
		if _, err := s.file.ReadAt(out.Data, s.start(i)); err != nil {
			return fmt.Errorf("read the temporary file: %w", err)
		}
	}
	return nil
}
