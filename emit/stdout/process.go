package stdout

import (
	"fmt"
	"io"
	"os"
	"os/signal"

	"golang.org/x/sys/unix"
)

// output is the standard output of a process. Only the holder of turn may use it.
type output struct {
	file *os.File
	// begun means that whatever an earlier process has left ends with a line break.
	begun bool
}

// OfProcess prepares the standard output of a node for its emitters, and returns any other writer as it is.
//
// The result writes through another descriptor, because the Go runtime ends the process when a write to descriptor 1 finds
// a broken pipe. It stays open until the process ends.
func OfProcess(w io.Writer) (io.Writer, error) {
	f, isFile := w.(*os.File)
	if !isFile {
		return w, nil
	}

	const firstFree = 3 // after the standard streams
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, firstFree)
	if err != nil {
		return nil, fmt.Errorf("duplicate standard output: %w", err)
	}
	return &output{file: os.NewFile(uintptr(fd), f.Name())}, nil
}

// Write first ends the half line that a killed predecessor may have left, because the first event would be glued to it.
func (o *output) Write(lines []byte) (int, error) {
	if o.begun {
		return o.file.Write(lines)
	}

	// With 2>&1, the log line about a broken pipe would end the process. Unlike signal.Ignore, this doesn't pass to plugins.
	if isPipeOfLog(o.file) {
		signal.Notify(brokenPipes, unix.SIGPIPE)
	}
	if mayEndMidLine(o.file) {
		if _, err := o.file.WriteString("\n"); err != nil {
			return 0, err
		}
	}

	o.begun = true
	return o.file.Write(lines)
}

// brokenPipes takes signals that nobody needs to read.
var brokenPipes = make(chan os.Signal, 1)

// isPipeOfLog reports whether f is the same pipe as standard error. The journal's socket doesn't count, because a node that has
// lost it must end, so that systemd gives it a new one.
func isPipeOfLog(f *os.File) bool {
	info, err := f.Stat()
	log, logErr := os.Stderr.Stat()
	return err == nil && logErr == nil && info.Mode()&os.ModeNamedPipe != 0 && os.SameFile(info, log)
}

// mayEndMidLine is false only if f is known to be empty or to end with a line break. Nobody can tell that of a pipe.
func mayEndMidLine(f *os.File) bool {
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return true
	}
	if info.Size() == 0 {
		return false
	}

	// The descriptor is open only for writing.
	readable, err := os.Open(fmt.Sprintf("/dev/fd/%d", f.Fd()))
	if err != nil {
		return true
	}
	defer readable.Close()

	var last [1]byte
	_, err = readable.ReadAt(last[:], info.Size()-1)
	return err != nil || last[0] != '\n'
}
