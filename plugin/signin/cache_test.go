package signin

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestACredentialBeyondMaxAgeIsUsedOnlyIfItsRenewalFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cache := Cache[string]{Timeout: time.Second, MaxAge: time.Minute}
		expect := func(want, issued string, failure error) {
			t.Helper()
			got, err := cache.Get(t.Context(), "", func(context.Context) (string, time.Duration, error) {
				return issued, time.Hour, failure
			})
			if got != want || err != nil {
				t.Fatalf("got %q and the error %v, want %q", got, err, want)
			}
		}

		expect("first", "first", nil)
		time.Sleep(59 * time.Second)
		expect("first", "second", nil)
		time.Sleep(time.Second)
		expect("second", "second", nil)
		time.Sleep(time.Minute)
		expect("second", "", errors.New("down"))
	})
}
