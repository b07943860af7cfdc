package plugin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
)

func TestTheClassOfAnErrorSurvivesWrapping(t *testing.T) {
	cause := errors.New("cause")
	for want, err := range map[Class]error{ClassTransient: cause, ClassAuth: Auth(cause), ClassPermanent: Permanent(cause)} {
		err = fmt.Errorf("write: %w", err)
		if ClassOf(err) != want || !errors.Is(err, cause) || message(err) != "write: cause" {
			t.Errorf("got %v with %q, want %v", ClassOf(err), message(err), want)
		}
	}
}

func TestAnyErrorFitsAResult(t *testing.T) {
	b, err := proto.Marshal(Failed(ClassPoison, errors.New(strings.Repeat("é\xff", 5000))))
	if err != nil || len(b) > 1<<10 {
		t.Errorf("%d bytes, error %v", len(b), err)
	}
}

func TestAConnectorGivesUpBeforeTheNodeKillsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		began := time.Now()
		_, _ = new(server).track(node, nil, nil, func(ctx context.Context, _ any) (any, error) { return <-ctx.Done(), nil })
		if took := time.Since(began); took != 27*time.Second {
			t.Errorf("the call ended after %v", took)
		}
	})
}
