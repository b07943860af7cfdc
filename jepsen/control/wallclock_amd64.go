//go:build linux

package control

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const haveWallClocks = true

var errMachine error // nil, because this architecture is supported

// clockCode replaces __vdso_clock_gettime. It makes the system call, and adds an offset in seconds to the two wall clocks.
// The offset is stored in an aligned word after the code, so that it changes atomically. An immediate operand could be read
// while half updated.
var clockCode = []byte{
	0x53,       // push rbx
	0x89, 0xfb, // mov ebx, edi
	0xb8, 0xe4, 0, 0, 0, // mov eax, 228: clock_gettime
	0x0f, 0x05, // syscall
	0x85, 0xc0, // test eax, eax
	0x75, 0x13, // jne out
	0x85, 0xdb, // test ebx, ebx: CLOCK_REALTIME
	0x74, 0x05, // je add
	0x83, 0xfb, 0x05, // cmp ebx, 5: CLOCK_REALTIME_COARSE
	0x75, 0x0a, // jne out
	0x48, 0x8b, 0x0d, 0, 0, 0, 0, // add: mov rcx, [rip + OFFSET]
	0x48, 0x01, 0x0e, // add [rsi], rcx
	0x5b, // out: pop rbx
	0xc3, // ret
}

// operandAt is the index in clockCode of the offset's displacement, which is relative to the next instruction.
const operandAt = 26

// giveClock follows a process from its exec to that of the program want, replaces the clock there, and
// detaches.
func giveClock(pid int, want fs.FileInfo, offset time.Duration) (place int64, err error) {
	if err := followExec(pid, want); err != nil {
		return 0, err
	}
	place, err = replaceClock(pid, offset)
	return place, errors.Join(err, unix.PtraceDetach(pid))
}

// execTimeout limits the wrappers that run before the program, because one that hangs would block every other start.
const execTimeout = 20 * time.Second

// followExec returns when the process is at the exec of want.
func followExec(pid int, want fs.FileInfo) error {
	defer time.AfterFunc(execTimeout, func() { _ = syscall.Kill(pid, syscall.SIGKILL) }).Stop()

	for first := true; ; first = false {
		var ws syscall.WaitStatus
		if _, err := syscall.Wait4(pid, &ws, syscall.WALL, nil); err != nil {
			return fmt.Errorf("wait for its exec: %w", err)
		}
		if !ws.Stopped() {
			return errors.New("it ended before it ran the program")
		}

		if first {
			if err := unix.PtraceSetOptions(pid, unix.PTRACE_O_TRACEEXEC); err != nil {
				return fmt.Errorf("trace its execs: %w", err)
			}
		}

		pass := int(ws.StopSignal())
		if first || ws.TrapCause() == unix.PTRACE_EVENT_EXEC {
			if runs, err := os.Stat(fmt.Sprintf("/proc/%d/exe", pid)); err == nil && os.SameFile(runs, want) {
				return nil
			}
			pass = 0
		}

		if err := unix.PtraceCont(pid, pass); err != nil {
			return fmt.Errorf("let it go on to its next exec: %w", err)
		}
	}
}

// replaceClock writes clockCode over clock_gettime in the process's copy of the vDSO, and returns the address of the
// offset.
func replaceClock(pid int, offset time.Duration) (place int64, err error) {
	base, size, err := vdsoOf(pid)
	if err != nil {
		return 0, err
	}

	mem, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", pid), os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	defer mem.Close()

	image := make([]byte, size)
	if _, err := mem.ReadAt(image, base); err != nil {
		return 0, fmt.Errorf("read the vDSO: %w", err)
	}

	value, space, err := clockSymbol(image)
	if err != nil {
		return 0, err
	}

	at := base + int64(value)
	place = (at + int64(len(clockCode)) + 7) &^ 7
	if place+8 > at+int64(space) {
		return 0, fmt.Errorf("clock_gettime of this kernel's vDSO has %d bytes, too few for another one", space)
	}

	code := bytes.Clone(clockCode)
	binary.LittleEndian.PutUint32(code[operandAt:], uint32(place-at-operandAt-4))
	code = append(code, make([]byte, place-at-int64(len(code)))...)
	_, err = mem.WriteAt(append(code, seconds(offset)...), at)
	return place, err
}

func seconds(d time.Duration) []byte {
	return binary.LittleEndian.AppendUint64(nil, uint64(int64(d/time.Second)))
}

func vdsoOf(pid int) (base, size int64, err error) {
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	if err != nil {
		return 0, 0, err
	}

	for line := range strings.Lines(string(maps)) {
		if strings.HasSuffix(strings.TrimSpace(line), "[vdso]") {
			var end int64
			if _, err := fmt.Sscanf(line, "%x-%x", &base, &end); err != nil {
				return 0, 0, fmt.Errorf("memory map %q: %w", line, err)
			}
			return base, end - base, nil
		}
	}
	return 0, 0, errors.New("it has no vDSO")
}

// clockSymbol returns where clock_gettime lies in the vDSO, and how long it is.
func clockSymbol(image []byte) (value, size uint64, err error) {
	f, err := elf.NewFile(bytes.NewReader(image))
	if err != nil {
		return 0, 0, fmt.Errorf("vDSO: %w", err)
	}
	symbols, err := f.DynamicSymbols()
	if err != nil {
		return 0, 0, fmt.Errorf("vDSO: %w", err)
	}

	for _, s := range symbols {
		if s.Name == "__vdso_clock_gettime" {
			return s.Value, s.Size, nil
		}
	}
	return 0, 0, errors.New("the vDSO has no clock_gettime")
}

// pokeOffset overwrites the offset. It first verifies the old value, so that it never writes to an unrelated process.
func pokeOffset(pid int, place int64, was, offset time.Duration) error {
	mem, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", pid), os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // it has ended: the next process starts with the new offset
	}
	if err != nil {
		return err
	}
	defer mem.Close()

	have := make([]byte, 8)
	if _, err := mem.ReadAt(have, place); err != nil || !bytes.Equal(have, seconds(was)) {
		return ignoreEnded(pid, fmt.Errorf("its clock is not where it was put: %x, %w", have, err))
	}

	_, err = mem.WriteAt(seconds(offset), place)
	return ignoreEnded(pid, err)
}

// ignoreEnded drops err if the process has exited, because the memory of an unreaped process cannot be accessed.
func ignoreEnded(pid int, err error) error {
	if _, gone := os.Stat(fmt.Sprintf("/proc/%d/exe", pid)); err != nil && gone != nil {
		return nil
	}
	return err
}
