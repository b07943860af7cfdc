package plugin

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
)

type sqlError struct{ error }

func (sqlError) SQLState() string { return "22P02" }

func TestAFailureCarriesTheCodeOfItsError(t *testing.T) {
	plain := errors.New("rejected")
	for err, want := range map[error]string{
		plain:                         "",
		WithCode("not a code", plain): "",
		Auth(fmt.Errorf("send: %w", WithCode("AccessDenied", plain))): "AccessDenied",
		fmt.Errorf("insert: %w", sqlError{plain}):                     "22P02",
		fmt.Errorf("dial: %w", syscall.ECONNREFUSED):                  "ECONNREFUSED",
		context.DeadlineExceeded:                                      "ETIMEDOUT",
	} {
		if code, rest := CutCode(Failed(ClassTransient, err).Reason); code != want || rest != err.Error() {
			t.Errorf("%v: got the code %q and the message %q, want the code %q", err, code, rest, want)
		}
	}
}
