package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"penstock/internal/newfile"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
	"penstock/node/storage/backup/encryption"
)

// encryptedByNodeNote describes a download that only the owner of a private key can check.
const encryptedByNodeNote = "by the node, to the keys of its backup.encrypt_to; check it with `penstock backup verify --identity KEY-FILE`"

// backupRequest holds the parsed flags of "penstock backup".
type backupRequest struct {
	to, reason string
	recipients encryption.Recipients
}

func (a *app) takeBackup(ctx context.Context, request backupRequest) error {
	// Check the file name before the node does any work.
	if request.to != "" && request.to != "-" {
		if err := newfile.Check(request.to); err != nil {
			return err
		}
	}

	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	var stream io.ReadCloser
	if err := retryTemporary(ctx, func() (err error) {
		stream, err = c.Backup(ctx, request.reason)
		return err
	}); err != nil {
		return err
	}
	defer stream.Close()

	bar := a.progress()
	result, err := a.saveBackup(request, bufio.NewReader(bar.reading("downloaded", stream)))
	bar.end()
	if err != nil {
		return err
	}

	return a.printDownload(result)
}

// saveBackup copies a download to its file, or to standard output.
func (a *app) saveBackup(request backupRequest, from *bufio.Reader) (result checkedBackup, err error) {
	encryptedByNode, err := encryption.IsEncrypted(from)
	if err != nil {
		return result, failedDownload(err)
	}
	if encryptedByNode && len(request.recipients) > 0 {
		return result, errors.New("--encrypt-to: the node has already encrypted the backup to the keys of its backup.encrypt_to; " +
			"leave the flag out, or add your key to that setting")
	}
	result.Encrypted = encryptedByNode || len(request.recipients) > 0

	save := func(w io.Writer) error {
		if encryptedByNode {
			_, err := io.Copy(w, from)
			return failedDownload(err)
		}
		return request.recipients.Write(w, func(plain io.Writer) error {
			summary, err := backup.Copy(plain, from)
			result.Summary = &summary
			return failedDownload(err)
		})
	}

	if request.to == "-" {
		err = save(a.payloadOut())
		return result, err
	}

	result.File = request.to
	if result.File == "" {
		result.File = defaultBackupFile(result.Encrypted)
	}
	err = newfile.Write(result.File, save)
	return result, err
}

func defaultBackupFile(encrypted bool) string {
	name := "penstock-" + time.Now().UTC().Format("20060102T150405Z") + ".backup"
	if encrypted {
		return name + encryption.Extension
	}
	return name
}

// failedDownload points to the node's log if the node has aborted the backup.
func failedDownload(err error) error {
	if errors.Is(err, archive.ErrDamaged) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf(`download: %w (look for "backup failed" in the node's log)`, err)
	}
	return err
}

func (a *app) printDownload(result checkedBackup) error {
	s := result.Summary
	switch {
	case result.File == "" && s == nil:
		a.notef("backup encrypted %s", encryptedByNodeNote)
		return nil
	case result.File == "":
		a.notef("backup from node %s: index %d, state hash %s, %d bytes, encrypted: %s", s.Node, s.Index, s.StateHash, s.Bytes, yesNo(result.Encrypted))
		return nil
	}

	return a.print(result, func(w io.Writer) {
		row(w, "file:", result.File)
		if s == nil {
			row(w, "encrypted:", "yes, "+encryptedByNodeNote)
			return
		}
		printBackup(w, *s)
		row(w, "encrypted:", yesNo(result.Encrypted))
	})
}
