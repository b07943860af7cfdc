package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"
)

// touchedBytes is the most memory to touch. It is more than a run writes.
const touchedBytes = 16 << 30

// touchMemory uses the free memory once, as on a server that has run for a day. On a virtual machine, the
// first use of a page costs several times as much as filling it. Without this step, results would depend on
// the machine's uptime.
func touchMemory(dir string) error {
	free, err := freeMemory()
	if err != nil {
		return err
	}

	f, err := os.CreateTemp(dir, "memory")
	if err != nil {
		return err
	}
	defer f.Close()
	defer os.Remove(f.Name())

	size := min(free, touchedBytes)
	begin := time.Now()

	// Reading a sparse file fills the page cache without using the disk.
	if err := f.Truncate(size); err != nil {
		return err
	}
	if _, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, struct{ io.Reader }{f}, make([]byte, 1<<20)); err != nil {
		return fmt.Errorf("touch the memory: %w", err)
	}

	fmt.Fprintf(os.Stderr, "touched %d MiB of memory in %.0f s\n", size>>20, time.Since(begin).Seconds())
	return nil
}

// freeMemory returns the number of unused bytes of memory.
func freeMemory() (int64, error) {
	b, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0, err
	}

	for line := range strings.Lines(string(b)) {
		var kib int64
		if n, _ := fmt.Sscanf(line, "MemFree: %d kB", &kib); n == 1 {
			return kib << 10, nil
		}
	}
	return 0, fmt.Errorf("/proc/meminfo has no MemFree")
}

// awaitSteadyDisk waits up to two minutes until no fsync has stalled for five seconds. On a virtual machine, the disk
// can stall repeatedly after touchMemory has freed its pages. That would count against the first system measured.
func awaitSteadyDisk(dir string) error {
	f, err := os.CreateTemp(dir, "steady")
	if err != nil {
		return err
	}
	defer f.Close()
	defer os.Remove(f.Name())

	begin, stalls := time.Now(), 0
	for last := begin; time.Since(last) < 5*time.Second && time.Since(begin) < 2*time.Minute; {
		before := time.Now()
		time.Sleep(5 * time.Millisecond)
		_, err := f.WriteAt([]byte{1}, 0)
		if err := errors.Join(err, f.Sync()); err != nil {
			return fmt.Errorf("probe the disk: %w", err)
		}

		if time.Since(before) > 30*time.Millisecond {
			last = time.Now()
			stalls++
		}
	}

	fmt.Fprintf(os.Stderr, "the idle disk stalled %d times in %.0f s\n", stalls, time.Since(begin).Seconds())
	return nil
}
