package load

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"fmt"
)

// maxPrebuiltBytes and maxPrebuiltRequests limit the total size and the number of prebuilt requests.
const (
	maxPrebuiltBytes    = 32 << 20
	maxPrebuiltRequests = 64
)

// An id consists of the run's id, a dash, and the number of the request in hexadecimal.
const (
	runDigits     = 16
	counterDigits = 10
)

// request is a prebuilt request with placeholders for its number.
type request struct {
	raw      []byte
	counters []int // where the number of the request goes, as counterDigits hexadecimal digits
}

// stamp appends the request with number n.
func (r *request) stamp(dst []byte, n int64) []byte {
	start := len(dst)
	dst = append(dst, r.raw...)
	for _, at := range r.counters {
		digits := dst[start+at:][:counterDigits]
		for i, v := counterDigits-1, n; i >= 0; i-- {
			digits[i] = "0123456789abcdef"[v&15]
			v >>= 4
		}
	}
	return dst
}

// buildRequests builds enough distinct requests that a run does not compress unrealistically well.
func buildRequests(cfg Config) ([]*request, error) {
	run := make([]byte, runDigits/2)
	if _, err := rand.Read(run); err != nil {
		return nil, err
	}

	p := &payloads{cfg: cfg, rng: newRand(cfg.Seed)}
	out := make([]*request, distinctRequests(cfg))
	for i := range out {
		out[i] = buildRequest(cfg, p, hex.EncodeToString(run))
	}
	return out, nil
}

func distinctRequests(cfg Config) int {
	requestBytes := cfg.Size*cfg.Batch*4/3 + 1024
	return max(1, min(maxPrebuiltRequests, maxPrebuiltBytes/requestBytes))
}

// Payloads returns the event data that a run cycles through, so that another system can be sent the same bytes.
func Payloads(cfg Config) [][]byte {
	p := &payloads{cfg: cfg, rng: newRand(cfg.Seed)}
	out := make([][]byte, distinctRequests(cfg)*cfg.Batch)
	for i := range out {
		out[i] = p.next()
	}
	return out
}

// buildRequest builds one request. A single event uses binary mode. Several use NDJSON with an Idempotency-Key,
// or a CloudEvents batch if the data is random bytes.
func buildRequest(cfg Config, p *payloads, run string) *request {
	var head, body bytes.Buffer
	var inHead, inBody []int

	// The zeros only reserve space for the request's number. Their offset goes into at, so that stamp can overwrite them
	// in each copy that is sent.
	writeID := func(b *bytes.Buffer, at *[]int) {
		b.WriteString(run)
		b.WriteByte('-')
		*at = append(*at, b.Len())
		b.WriteString("0000000000")
	}

	fmt.Fprintf(&head, "POST /v1/channels/%s/events HTTP/1.1\r\nHost: %s\r\n", cfg.Channel, cfg.Addresses[0])
	if cfg.Token != "" {
		head.WriteString("Authorization: Bearer " + cfg.Token + "\r\n")
	}

	switch {
	case cfg.Batch == 1:
		head.WriteString("Ce-Specversion: 1.0\r\nCe-Source: /bench\r\nCe-Type: bench\r\nCe-Id: ")
		writeID(&head, &inHead)
		head.WriteString("\r\nContent-Type: " + contentType(cfg.Payload) + "\r\n")
		body.Write(p.next())
	case cfg.Payload == Random:
		head.WriteString("Content-Type: application/cloudevents-batch+json\r\n")
		for i := range cfg.Batch {
			body.WriteString([]string{"[", ","}[min(i, 1)])
			body.WriteString(`{"specversion":"1.0","source":"/bench","type":"bench","id":"`)
			writeID(&body, &inBody)
			fmt.Fprintf(&body, `/%d","datacontenttype":"application/octet-stream","data_base64":"%s"}`, i, base64.StdEncoding.EncodeToString(p.next()))
		}
		body.WriteByte(']')
	default:
		head.WriteString("Content-Type: application/x-ndjson\r\nIdempotency-Key: ")
		writeID(&head, &inHead)
		head.WriteString("\r\n")
		for range cfg.Batch {
			body.Write(p.next())
			body.WriteByte('\n')
		}
	}

	fmt.Fprintf(&head, "Content-Length: %d\r\n\r\n", body.Len())
	r := &request{raw: append(head.Bytes(), body.Bytes()...), counters: inHead}
	for _, at := range inBody {
		r.counters = append(r.counters, head.Len()+at)
	}
	return r
}

func contentType(payload string) string {
	if payload == Random {
		return "application/octet-stream"
	}
	return "application/json"
}
