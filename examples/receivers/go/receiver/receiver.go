// Package receiver verifies Penstock's webhooks and applies each event once. Copy it into your service.
package receiver

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"database/sql"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

const tolerance = 5 * time.Minute

// Event holds the main attributes of a CloudEvent, and the bytes of its data.
type Event struct {
	ID, Source, Type string
	Data             []byte
}

// mark is a hash of the source and the id. It equals the webhook-id of a request that carries only this event.
func (e Event) mark() string {
	text := binary.BigEndian.AppendUint64(nil, uint64(len(e.Source)))
	sum := sha256.Sum256(append(text, e.Source+e.ID...))
	return fmt.Sprintf("evt_%x", sum[:16])
}

// Verify checks a request and returns its events. body must be the bytes as received.
func Verify(secret string, header http.Header, body []byte) ([]Event, error) {
	if err := checkSignature(secret, header, body); err != nil {
		return nil, err
	}

	id := header.Get("webhook-id")
	if !strings.HasPrefix(id, "evt_") {
		return parseBatch(body)
	}

	events, err := parseSingle(header, body)
	if err != nil {
		return nil, err
	}

	// The ce-* headers are not signed, so check them against the webhook-id, which is.
	if len(events) != 1 || events[0].mark() != id {
		return nil, errors.New("the event does not match the webhook-id")
	}
	return events, nil
}

func checkSignature(secret string, header http.Header, body []byte) error {
	key, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(strings.TrimPrefix(secret, "whsec_"), "=\r\n"))
	if err != nil || len(key) == 0 {
		return errors.New("the secret is not whsec_ followed by base64")
	}

	sent, err := strconv.ParseInt(header.Get("webhook-timestamp"), 10, 64)
	if err != nil || time.Since(time.Unix(sent, 0)).Abs() > tolerance {
		return errors.New("the timestamp is missing or not current")
	}

	mac := hmac.New(sha256.New, key)
	fmt.Fprintf(mac, "%s.%d.%s", header.Get("webhook-id"), sent, body)
	want := "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
	for _, got := range strings.Fields(header.Get("webhook-signature")) {
		if hmac.Equal([]byte(got), []byte(want)) {
			return nil
		}
	}
	return errors.New("no signature matches")
}

func parseSingle(header http.Header, body []byte) ([]Event, error) {
	if strings.HasPrefix(header.Get("Content-Type"), "application/cloudevents") {
		return parseBatch(fmt.Appendf(nil, "[%s]", body))
	}

	id, errID := url.PathUnescape(header.Get("ce-id"))
	source, errSource := url.PathUnescape(header.Get("ce-source"))
	kind, errType := url.PathUnescape(header.Get("ce-type"))
	return []Event{{id, source, kind, body}}, errors.Join(errID, errSource, errType)
}

func parseBatch(body []byte) ([]Event, error) {
	var batch []struct {
		ID, Source, Type, DataContentType string
		Data                              json.RawMessage
		Binary                            []byte `json:"data_base64"`
	}
	if err := json.Unmarshal(body, &batch); err != nil {
		return nil, fmt.Errorf("parse events: %w", err)
	}

	events := make([]Event, len(batch))
	for i, e := range batch {
		events[i] = Event{e.ID, e.Source, e.Type, e.Data}
		var text string
		if e.Binary != nil {
			events[i].Data = e.Binary
		} else if !isJSON(e.DataContentType) && json.Unmarshal(e.Data, &text) == nil {
			events[i].Data = []byte(text)
		}
	}
	return events, nil
}

func isJSON(contentType string) bool {
	media, _, _ := strings.Cut(strings.ToLower(contentType), ";")
	media = strings.TrimSpace(media)
	return media == "" || strings.HasSuffix(media, "/json") || strings.HasSuffix(media, "+json")
}

// Once calls process unless this handler has already processed the event. Every emitter sends the same mark, so give each
// handler a name of its own that never changes.
//
// The effect and the mark commit together, so process must write through tx. If a concurrent duplicate commits first,
// the mark fails and the effect is rolled back.
func Once(ctx context.Context, db *sql.DB, handler string, e Event, process func(context.Context, *sql.Tx, Event) error) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return fmt.Errorf("begin: %w", err)
	}
	defer tx.Rollback()

	key := handler + " " + e.mark()
	if done, err := seen(ctx, tx, key); done || err != nil {
		return err
	}

	if err := process(ctx, tx, e); err != nil {
		return fmt.Errorf("process: %w", err)
	}
	if err := remember(ctx, tx, key); err != nil {
		return fmt.Errorf("mark: %w", err)
	}
	return tx.Commit()
}

func seen(ctx context.Context, tx *sql.Tx, key string) (found bool, err error) {
	err = tx.QueryRowContext(ctx, "SELECT EXISTS (SELECT 1 FROM penstock_seen WHERE event_key = $1)", key).Scan(&found)
	return found, err
}

func remember(ctx context.Context, tx *sql.Tx, key string) error {
	_, err := tx.ExecContext(ctx, "INSERT INTO penstock_seen (event_key) VALUES ($1)", key)
	return err
}
