package console

import (
	"fmt"
	"io"
	"net/http"
)

// download streams the output of write to the browser as a file. It reports whether anything was written.
func (v *visit) download(name string, write func(io.Writer) error) (bool, error) {
	file := &attachment{w: v.w, name: name}
	err := write(file)
	if err != nil && file.begun {
		// Abort the response, so that the browser sees that the file is incomplete. Flush first, because the last bytes
		// may say why.
		_ = http.NewResponseController(v.w).Flush()
		panic(http.ErrAbortHandler)
	}
	return file.begun, err
}

// attachment sets its headers with the first byte, so that an earlier error can still become a page.
type attachment struct {
	w     http.ResponseWriter
	name  string
	begun bool
}

func (a *attachment) Write(p []byte) (int, error) {
	if !a.begun {
		a.begun = true
		a.w.Header().Set("Content-Type", "application/octet-stream")
		a.w.Header().Set("Content-Disposition", fmt.Sprintf("attachment; filename=%q", a.name))
	}
	return a.w.Write(p)
}
