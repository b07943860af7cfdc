package main

import (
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
	size, begin := min(free, touchedBytes), time.Now()
	if err := f.Truncate(size); err != nil { // a sparse file fills the page cache without using the disk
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
