package s3

import (
	"bytes"
	"encoding/json"
	"strings"
	"time"

	"github.com/parquet-go/parquet-go"

	"penstock/connect/internal/columns"
	"penstock/plugin"
)

// parquetFormat is one row per event: its main attributes, the whole event, and the columns of its schema.
type parquetFormat struct{}

var parquetTypes = map[columns.Type]parquet.Node{
	columns.Boolean: parquet.Leaf(parquet.BooleanType),
	columns.Integer: parquet.Int(64),
	columns.Number:  parquet.Leaf(parquet.DoubleType),
	columns.String:  parquet.String(),
	columns.JSON:    parquet.JSON(),
}

func (parquetFormat) contentType() string { return "application/vnd.apache.parquet" }
func (parquetFormat) extension() string   { return ".parquet" }

func parquetSchema(layout *columns.Layout) *parquet.Schema {
	group := parquet.Group{
		"ce_seq":    parquet.Int(64),
		"ce_id":     parquet.String(),
		"ce_source": parquet.String(),
		"ce_type":   parquet.String(),
		"ce_time":   parquet.Timestamp(parquet.Microsecond),
		"ce_event":  parquet.JSON(),
	}
	for name, t := range layout.Types {
		group[name] = parquetTypes[t]
	}

	for name, node := range group {
		// Every reader knows the plain encoding. The library's default for strings is newer.
		group[name] = parquet.Optional(parquet.Encoded(node, &parquet.Plain))
	}
	return parquet.NewSchema("event", group)
}

func (parquetFormat) encode(dst []byte, deliveries []*plugin.Delivery, layout *columns.Layout, reject func(*plugin.Delivery, error)) ([]byte, error) {
	object := bytes.NewBuffer(dst)
	schema := parquetSchema(layout)
	w := parquet.NewWriter(object, schema, parquet.Compression(&parquet.Snappy), parquet.DataPageStatistics(false))

	fields := schema.Fields()
	values := map[string]any{}
	row := make(parquet.Row, len(fields))
	for _, d := range deliveries {
		if err := fill(values, d, layout); err != nil {
			reject(d, err)
			continue
		}

		for i, field := range fields {
			row[i] = parquet.NullValue().Level(0, 0, i)
			if v := values[field.Name()]; v != nil {
				row[i] = parquet.ValueOf(v).Level(0, 1, i)
			}
		}
		if _, err := w.WriteRows([]parquet.Row{row}); err != nil {
			return nil, err
		}
	}

	if err := w.Close(); err != nil {
		return nil, err
	}
	return dropLongBounds(object.Bytes())
}

// fill sets the value of every column.
func fill(values map[string]any, d *plugin.Delivery, layout *columns.Layout) error {
	e := d.Event
	properties, err := layout.Values(e)
	if err != nil {
		return err
	}

	for i, v := range properties {
		if number, ok := v.(json.Number); ok {
			v, _ = number.Float64() // Values has checked the range
		}
		values[layout.Names[i]] = v
	}

	values["ce_seq"] = int64(d.Seq)
	values["ce_id"] = e.Id
	values["ce_source"] = e.Source
	values["ce_type"] = e.Type
	values["ce_time"] = nil
	if t, err := time.Parse(time.RFC3339, strings.ToUpper(e.Time)); err == nil {
		values["ce_time"] = t.UnixMicro()
	}
	values["ce_event"], err = e.AppendJSON(nil)
	return err
}

func (parquetFormat) seqs(object []byte) (seqs []uint64, err error) {
	type row struct {
		Seq int64 `parquet:"ce_seq,optional"`
	}
	rows, err := parquet.Read[row](bytes.NewReader(object), int64(len(object)))
	for _, r := range rows {
		seqs = append(seqs, uint64(r.Seq))
	}
	return seqs, err
}
