package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"penstock/client/apitype"
)

// The suite in test/clients has the rules that all languages share.

// producerOf returns a producer for a node in memory. respond may commit the request by calling commit.
func producerOf(t *testing.T, o ProducerOptions, response func(ids []string, commit func())) *Producer {
	c, err := New(Config{
		Addresses: []string{"n1:7070"},
		Transport: inMemory(t, func(w http.ResponseWriter, r *http.Request) {
			var result apitype.SendResult
			body, _ := io.ReadAll(r.Body)
			if json.Unmarshal(body, &result.Events) != nil {
				return // Close has cut the request
			}
			var ids []string
			for _, e := range result.Events {
				ids = append(ids, e.ID)
			}
			response(ids, func() { _ = json.NewEncoder(w).Encode(result) })
		}),
	})
	noError(t, err)
	t.Cleanup(c.Close)
	return c.Producer("c", "/s", o)
}

func TestManyGoroutinesGetTrueOutcomesWhileTheProducerCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stored, errs sync.Map
		p := producerOf(t, ProducerOptions{MaxEvents: 8}, func(ids []string, commit func()) {
			for _, id := range ids {
				stored.Store(id, true)
			}
			if time.Sleep(rand.N(20 * time.Millisecond)); rand.N(10) > 0 {
				commit()
			}
		})
		var senders sync.WaitGroup
		for range 32 {
			senders.Go(func() {
				for err := error(nil); !errors.Is(err, ErrClosed); {
					short, cancel := context.WithTimeout(ctx, rand.N(100*time.Millisecond))
					var r Receipt
					r, err = p.Send(short, Event{Type: "t"})
					cancel()
					errs.Store(r.ID, err)
				}
			})
		}
		time.Sleep(2 * time.Second)
		short, cancel := context.WithTimeout(ctx, 5*time.Millisecond)
		defer cancel()
		_ = p.Close(short) // whether events are left is chance
		senders.Wait()
		time.Sleep(time.Second)
		outcomes := map[bool]int{}
		for id, value := range errs.Range {
			err, _ := value.(error)
			if _, is := stored.Load(id); !Unknown(err) {
				equal(t, is, err == nil, err)
				outcomes[is]++
			}
		}
		holds(t, outcomes[true] > 0 && outcomes[false] > 0, outcomes)
	})
}

func TestSmallEventsDoNotOvertakeALargeOneThatWaitsForCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		order := make(chan string, 3)
		p := producerOf(t, ProducerOptions{MaxBytes: 1000}, func(ids []string, commit func()) {
			for _, id := range ids {
				order <- id
			}
			time.Sleep(time.Second)
			commit()
		})
		var senders sync.WaitGroup
		for i, size := range []int{400, 800, 1} {
			senders.Go(func() { _, _ = p.Send(ctx, Event{ID: fmt.Sprint(i), Type: "t", Data: strings.Repeat("x", size)}) })
			synctest.Wait()
		}
		senders.Wait()
		noError(t, p.Close(ctx))
		equal(t, "012", <-order+<-order+<-order)
	})
}

func TestEachEventOfARequestGetsItsOwnResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, err := New(Config{
			Addresses: []string{"n1:7070"},
			Transport: inMemory(t, func(w http.ResponseWriter, r *http.Request) {
				var result apitype.SendResult
				_ = json.NewDecoder(r.Body).Decode(&result.Events)
				for i := range result.Events {
					e := &result.Events[i]
					e.Conflict = e.ID == "conflict"
					e.Poisoned = e.ID == "poison"
				}
				time.Sleep(time.Second)
				_ = json.NewEncoder(w).Encode(result)
			}),
		})
		noError(t, err)
		defer c.Close()
		p := c.Producer("c", "/s", ProducerOptions{})
		p.Enqueue(ctx, Event{Type: "t"})
		synctest.Wait() // its request is under way, so the others share the next one
		futures := map[string]*Future{}
		for _, id := range []string{"conflict", "poison", "valid"} {
			futures[id] = p.Enqueue(ctx, Event{ID: id, Type: "t"})
		}
		for id, f := range futures {
			receipt, err := f.Wait()
			equal(t, id == "conflict", errors.Is(err, ErrConflict), id)
			equal(t, id == "poison", receipt.Poisoned, id)
		}
		noError(t, p.Close(ctx))
	})
}

func TestRawDataIsSentAsItIsAndCannotBreakTheRequest(t *testing.T) {
	text, err := Event{ID: "a", Type: "t", Data: json.RawMessage(`{"a": 1.0, "b": "<"}`)}.encode("/s")
	noError(t, err)
	holds(t, strings.HasSuffix(string(text), `,"data":{"a": 1.0, "b": "<"}}`), string(text))
	_, err = Event{ID: "a", Type: "t", Data: json.RawMessage(`1},{"id":"b"`)}.encode("/s")
	errorContains(t, err, "data: not valid JSON")
	_, err = Event{ID: "a\xff", Type: "t"}.encode("/s")
	errorContains(t, err, `"id": not valid UTF-8`)
}

func TestATokenWithALineBreakIsRejectedAtOnce(t *testing.T) {
	_, err := New(Config{Addresses: []string{"n1:7070"}, Token: "secret\n"})
	errorContains(t, err, "line break")
}

func TestRetriesEndFiveMinutesAfterTheFirstLostResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, last := time.Now(), time.Duration(0)
		p := producerOf(t, ProducerOptions{}, func([]string, func()) { last = time.Since(began) })
		hour, cancel := context.WithTimeout(ctx, time.Hour)
		defer cancel()
		_, err := p.Send(hour, Event{Type: "t"})
		noError(t, p.Close(ctx))
		if !Unknown(err) || last > 5*time.Minute {
			t.Fatalf("the last retry came after %s: %v", last, err)
		}
	})
}

func TestCallersThatSendInALoopShareOneRequest(t *testing.T) {
	// With several threads, the result would depend on when the operating system pauses one of them.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		const callers, rounds, roundTrip = 64, 50, 10 * time.Millisecond
		requests := 0
		p := producerOf(t, ProducerOptions{}, func(_ []string, commit func()) {
			requests++
			time.Sleep(roundTrip)
			commit()
		})
		var all sync.WaitGroup
		for i := range callers {
			all.Go(func() {
				time.Sleep(time.Duration(i%2) * roundTrip / 2) // two groups, which would take turns
				for range rounds {
					if _, err := p.Send(ctx, Event{Type: "t"}); err != nil {
						t.Error(err)
					}
				}
			})
		}
		all.Wait()
		noError(t, p.Close(ctx))
		if requests > rounds*3/2 {
			t.Fatalf("%d requests for %d rounds", requests, rounds)
		}
	})
}

func TestNoCallerWaitsForCallersThatDoNotComeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 10 * time.Millisecond
		var began []time.Time
		p := producerOf(t, ProducerOptions{}, func(_ []string, commit func()) {
			began = append(began, time.Now())
			time.Sleep(roundTrip)
			commit()
		})
		for range 100 {
			go p.Send(ctx, Event{Type: "t"})
			time.Sleep(time.Millisecond)
		}
		noError(t, p.Close(ctx))
		for i := 1; i < len(began); i++ {
			if pause := began[i].Sub(began[i-1]); pause != roundTrip {
				t.Fatalf("request %d began %s after the one before", i, pause)
			}
		}
	})
}

func FuzzAnEventIsEncodedAsOneObjectWithItsValues(f *testing.F) {
	f.Add("id", "a\"b\\c\n<é\u2028\ufffd", "name", `{"a":[1]}`)
	f.Add("\xff", "", "x\",\"id", `1,"id":"x"`)
	f.Fuzz(func(t *testing.T, id, value, name, data string) {
		text, err := Event{Type: "t", ID: "i" + id, Extensions: map[string]string{"x" + name: "v" + value}, Data: json.RawMessage(data)}.encode("/s")
		if valid := utf8.ValidString(id) && utf8.ValidString(value) && utf8.ValidString(data) && json.Valid([]byte(data)); valid != (err == nil) {
			t.Fatalf("valid is %t, and the error %v", valid, err)
		}
		if err != nil || !utf8.ValidString(name) {
			return
		}
		var members map[string]json.RawMessage
		noError(t, json.Unmarshal(text, &members))
		var gotID, gotValue string
		noError(t, errors.Join(json.Unmarshal(members["id"], &gotID), json.Unmarshal(members["x"+name], &gotValue)))
		if len(members) != 7 || gotID != "i"+id || gotValue != "v"+value || string(members["data"]) != strings.Trim(data, " \t\r\n") {
			t.Fatalf("%s", text)
		}
	})
}

func TestCloseReportsTheFailuresThatNobodyHasLookedAt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := producerOf(t, ProducerOptions{}, func([]string, func()) { time.Sleep(2 * time.Second) })
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()

		seen := p.Enqueue(short, Event{Type: "t"})
		p.Enqueue(short, Event{Type: "t"})
		p.Enqueue(ctx, Event{Type: "t", Data: func() {}})
		_, _ = p.Send(short, Event{Type: "t"})
		time.Sleep(2 * time.Second)
		_, _ = seen.Wait()

		equal(t, true, strings.HasPrefix(fmt.Sprint(p.Close(ctx)), "close producer: 2 events have failed"))
		noError(t, p.Close(ctx))
	})
}

func TestACloseThatGivesUpAlsoReportsEarlierFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := producerOf(t, ProducerOptions{}, func([]string, func()) { time.Sleep(2 * time.Second) })
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()

		p.Enqueue(ctx, Event{Type: "t", Data: func() {}})
		p.Enqueue(ctx, Event{Type: "t"})

		err := p.Close(short)
		equal(t, true, errors.Is(err, context.DeadlineExceeded))
		equal(t, true, strings.Contains(err.Error(), "2 events have failed"))
		time.Sleep(2 * time.Second)
	})
}
