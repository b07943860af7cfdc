package nats

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"penstock/connect/internal/suite"
)

func (s *server) system(config suite.Map, lostRequest string) suite.System {
	proxy := suite.NewProxy(s.t, s.addr)
	return suite.System{
		Connector:        "nats",
		Config:           s.config(config).With(suite.Map{"servers": []string{proxy.Addr}}),
		WrongCredentials: suite.Map{"password": suite.Secret("mistyped")},
		Denied:           "Authorization Violation",
		Stop:             s.Stop,
		Start:            s.start,
		LoseResponse:     func() { proxy.LoseResponse(lostRequest) },
	}
}

func (s *server) sourceSuite(config suite.Map, lostRequest string) suite.Source {
	write := func(bodies ...string) error {
		_, err := s.request("s.a", bodies...)
		return err
	}
	return suite.Source{
		System: s.system(suite.Map{"content_type": "application/json"}.With(config), lostRequest),
		Write: func(numbers []int) error {
			var bodies []string
			for _, n := range numbers {
				// The padding makes the source pull often, so that there are responses to lose.
				bodies = append(bodies, fmt.Sprintf(`{"n":%d,"padding":"%4000s"}`, n, ""))
			}
			return write(bodies...)
		},
		WriteBad: func() error { return write("{\xff") },
	}
}

func TestSourcePassesTheFaultSuite(t *testing.T) {
	t.Parallel()
	startServer(t, nil).sourceSuite(nil, "CONSUMER.MSG.NEXT").Run(t)
}

func TestSourceOfAWorkQueuePassesTheFaultSuite(t *testing.T) {
	t.Parallel()
	s := startServer(t, suite.Map{"retention": "workqueue"})
	s.createConsumer(nil)
	source := s.sourceSuite(suite.Map{"consumer": "C"}, "+ACK")
	source.Redelivers = true
	source.Run(t)
	suite.Eventually(t, "the acknowledgements", func() error {
		if n := s.length(); n > 0 {
			return fmt.Errorf("the stream has %d messages", n)
		}
		return nil
	})
}

func TestSinkPassesTheFaultSuite(t *testing.T) {
	t.Parallel()
	s := startServer(t, suite.Map{"duplicate_window": 100 * time.Hour, "max_msg_size": 10000})
	suite.Sink{
		System:   s.system(suite.Map{"subject": "s.a", "duplicate_window": "100h"}, "Nats-Msg-Id"),
		Exact:    true,
		IDs:      s.ids,
		Rejected: suite.Map{"data": strings.Repeat("x", 20000)},
	}.Run(t)
}

func TestConformsToTheProtocol(t *testing.T) {
	t.Parallel()
	s := startServer(t, nil)
	suite.Conform(t, "nats", "sink", s.config(suite.Map{"subject": "s.a"}))
	suite.Conform(t, "nats", "source", s.config(nil))
	s = startServer(t, nil)
	s.createConsumer(nil)
	s.must("s.a", "1", "2", "3")
	suite.Conform(t, "nats", "source", s.config(suite.Map{"consumer": "C"}))
}
