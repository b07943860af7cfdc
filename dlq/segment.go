package dlq

import (
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"strings"
	"time"

	"penstock/internal/delivery"
)

// segment describes one record file.
type segment struct {
	number                     uint64
	size                       int64
	modified                   time.Time // the file's modification time after the volume last wrote it; zero if unknown
	damaged                    bool      // it has invalid lines, or could not be read again, so the index may be wrong about it
	skipped                    bool      // its size includes invalid lines that the index leaves out, because the quarantine had no space
	records                    int       // lines, including those with a duplicate id
	replaced                   int       // lines superseded by a later record
	oldestDead, oldestPoisoned time.Time
	channels                   map[string]int64             // bytes by channel
	emitters                   map[delivery.EmitterRef]bool // those with a line in the file
}

// matches reports whether the file still is as the volume left it.
func (s *segment) matches(info fs.FileInfo) bool {
	sameTime := s.modified.IsZero() || info.ModTime().Equal(s.modified)
	return !s.damaged && info.Size() == s.size && sameTime
}

// modTime returns the modification time of a file, or zero if it cannot be read.
func (v *Volume) modTime(name string) time.Time {
	info, err := v.fs.Stat(v.path(name))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// skip notes that invalid lines stay in the file. If it has no record, its size stays 0, so that it is deleted.
func (s *segment) skip(bad []span) {
	if s.size == 0 {
		return
	}

	s.skipped = true
	for _, b := range bad {
		s.size += b.to - b.from
	}
}

func (s *segment) charge(channel string, bytes int64) {
	if s.channels == nil {
		s.channels = map[string]int64{}
	}
	s.channels[channel] += bytes
}

func (s *segment) note(ref delivery.EmitterRef, state State, at time.Time) {
	s.records++
	s.noteEmitter(ref)

	switch state {
	case Dead:
		s.oldestDead = oldest(s.oldestDead, at)
	case Poison:
		s.oldestPoisoned = oldest(s.oldestPoisoned, at)
	}
}

func (s *segment) noteEmitter(ref delivery.EmitterRef) {
	if s.emitters == nil {
		s.emitters = map[delivery.EmitterRef]bool{}
	}
	s.emitters[ref] = true
}

const (
	sealedPrefix = "sealed-"
	sealedSuffix = ".jsonl"
	numberDigits = 16
)

func sealedName(number uint64) string {
	return fmt.Sprintf("%s%0*d%s", sealedPrefix, numberDigits, number, sealedSuffix)
}

// sealedNumber reads a name that sealedName wrote; ok is false for any other.
func sealedNumber(name string) (number uint64, ok bool) {
	digits, ok := strings.CutPrefix(name, sealedPrefix)
	if !ok {
		return 0, false
	}

	digits, ok = strings.CutSuffix(digits, sealedSuffix)
	if !ok || len(digits) != numberDigits {
		return 0, false
	}

	number, err := strconv.ParseUint(digits, 10, 64)
	return number, err == nil && number > 0
}

// isLeftover reports whether name is the temporary file of an interrupted rewrite.
func isLeftover(name string) bool {
	base, ok := strings.CutSuffix(name, tmpSuffix)
	if !ok {
		return false
	}
	_, sealed := sealedNumber(base)
	return sealed || base == activeName || base == identityName || base == notedName
}

// moveAside renames any foreign file or directory that has a name the volume needs. A directory would block the
// volume permanently, and a file would be overwritten.
func (v *Volume) moveAside(name string) error {
	_, err := v.fs.Stat(v.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	aside := fmt.Sprintf("%s.aside-%d", name, time.Now().UnixNano())
	if err := v.fs.Rename(v.path(name), v.path(aside)); err != nil {
		return fmt.Errorf("move foreign file %s aside: %w", name, err)
	}
	v.log.Warn("moved a foreign file aside because the volume needs its name", "file", name, "aside", aside)
	return v.fs.SyncDir(v.dir)
}

// isOurs reports whether the name is reserved for the volume's files.
func isOurs(name string) bool {
	_, sealed := sealedNumber(name)
	return sealed || isLeftover(name) || name == activeName || name == quarantineName || name == notedName
}
