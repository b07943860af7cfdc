package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"penstock/internal/testkit/launch"

	"golang.org/x/sys/unix"
)

// startPeer runs this program again as a peer.
func startPeer(dir, name string, args ...string) (*launch.Process, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return launch.Start(exec.Command(exe, append([]string{"peer"}, args...)...), filepath.Join(dir, name+".log"))
}

func port(addr string) int {
	_, p, _ := net.SplitHostPort(addr)
	n, _ := strconv.Atoi(p)
	return n
}

// usage is the CPU time and memory that processes have used so far.
type usage struct {
	cpu  float64 // seconds, user and system
	peak int64   // largest resident set of one of them since resetPeak, bytes
}

const clockTicks = 100 // USER_HZ, on every Linux Go runs on

// cpuOf returns the CPU seconds of a process. /proc has them only in steps of 10 ms.
func cpuOf(pid int) (float64, error) {
	var used unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|2), &used) // the id that clock_getcpuclockid(3) returns
	return float64(used.Nano()) / 1e9, err
}

func usageOf(processes []*launch.Process) (usage, error) {
	var u usage
	for _, p := range processes {
		cpu, err := cpuOf(p.Pid())
		if err != nil {
			return u, fmt.Errorf("read the CPU time of process %d: %w", p.Pid(), err)
		}
		u.cpu += cpu

		peak, err := procField(fmt.Sprintf("/proc/%d/status", p.Pid()), "VmHWM:")
		if err != nil {
			return u, err
		}
		u.peak = max(u.peak, peak<<10)
	}
	return u, nil
}

// familyCPU returns the CPU seconds of the processes and their children, including children that have ended.
func familyCPU(processes []*launch.Process) (seconds float64) {
	var pids []string
	for _, p := range processes {
		pids = append(pids, strconv.Itoa(p.Pid()))
	}

	all, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
	for _, proc := range all {
		stat, _ := os.ReadFile(proc + "/stat") // the process may have ended

		// Skip the process's name, which may contain spaces. The parent's id is then the second field.
		fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
		if len(fields) < 15 {
			continue
		}
		inFamily := slices.Contains(pids, filepath.Base(proc)) || slices.Contains(pids, fields[1])
		if !inFamily {
			continue
		}

		pid, _ := strconv.Atoi(filepath.Base(proc))
		own, _ := cpuOf(pid)
		seconds += own

		for _, text := range fields[13:15] { // cutime, cstime: proc_pid_stat(5)
			ticks, _ := strconv.ParseFloat(text, 64)
			seconds += ticks / clockTicks
		}
	}
	return seconds
}

// resetPeak resets the peak resident set. If that is not allowed, the peak covers the process's whole life.
func resetPeak(processes []*launch.Process) {
	for _, p := range processes {
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", p.Pid()), []byte("5"), 0)
	}
}

// procField returns the number after name in a file of /proc.
func procField(file, name string) (int64, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}

	for line := range strings.Lines(string(b)) {
		if rest, ok := strings.CutPrefix(line, name); ok {
			return strconv.ParseInt(strings.Fields(rest)[0], 10, 64)
		}
	}
	return 0, fmt.Errorf("%s: no %s", file, name)
}

// diskWritten returns the bytes that all processes wrote to the device that holds dir. The per-process
// counter (write_bytes) is misleading: it counts a write of 4 KiB into a large folio as the whole folio.
func diskWritten(dir string) (int64, error) {
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return 0, err
	}
	b, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(st.Dev), unix.Minor(st.Dev)))
	if err != nil {
		return 0, err
	}

	fields := strings.Fields(string(b))
	if len(fields) < 7 {
		return 0, fmt.Errorf("block device statistics: %q", b)
	}
	sectors, err := strconv.ParseInt(fields[6], 10, 64)
	return sectors * 512, err
}
