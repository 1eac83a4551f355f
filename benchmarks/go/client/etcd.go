//go:build !stdlib

package main

import (
	"context"
	"encoding/binary"
	"time"

	"../stream"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

func init() {
	peers["etcd"] = openEtcd
	peers["etcd-once"] = openEtcdOnce
}

// etcd speaks etcd's KV service itself instead of going through etcd's own client library, because it wants exactly
// -connections connections, each to an endpoint that it chose.
type etcd struct{ kv pb.KVClient }

const recordBytes = 48 // about what a greylist record packs to: first, last, expires, passed, counters

func openEtcd(o options) ([]checker, error) {
	config, err := o.trust()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	clients := make([]pb.KVClient, o.connections)
	for i := range clients {
		connection, err := grpc.DialContext(ctx, o.endpoints[i%len(o.endpoints)], grpc.WithBlock(), grpc.WithReturnConnectionError(),
			grpc.WithTransportCredentials(credentials.NewTLS(config)))
		if err != nil {
			return nil, err
		}
		clients[i] = pb.NewKVClient(connection)
	}
	checkers := make([]checker, o.inFlight)
	for i := range checkers {
		checkers[i] = &etcd{clients[i%len(clients)]}
	}
	return checkers, nil
}

// unchanged is true while the key was last modified at revision; 0 means that there is no such key.
func unchanged(key string, revision int64) *pb.Compare {
	return &pb.Compare{
		Result: pb.Compare_EQUAL, Target: pb.Compare_MOD, Key: []byte(key),
		TargetUnion: &pb.Compare_ModRevision{ModRevision: revision},
	}
}

// check reads the record (linearizable), and writes it if it is still as it was read; otherwise it begins again.
func (e *etcd) check(deadline time.Time, mail stream.Mail) (bool, error) {
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	for key := mail.Key(); ; {
		read, err := e.kv.Range(ctx, &pb.RangeRequest{Key: []byte(key)})
		if err != nil {
			return false, err
		}
		now := uint64(time.Now().UnixMilli())
		first, revision := now, int64(0)
		if len(read.Kvs) == 1 {
			first, revision = binary.BigEndian.Uint64(read.Kvs[0].Value), read.Kvs[0].ModRevision
		}
		put := &pb.PutRequest{Key: []byte(key), Value: make([]byte, recordBytes)}
		binary.BigEndian.PutUint64(put.Value, first)
		binary.BigEndian.PutUint64(put.Value[8:], now)
		written, err := e.kv.Txn(ctx, &pb.TxnRequest{
			Compare: []*pb.Compare{unchanged(key, revision)},
			Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}},
		})
		if err != nil || written.Succeeded {
			return now >= first+stream.DelayMs, err
		}
	}
}

// etcdOnce needs one round of consensus for a check, which is what counts at a distance. It never updates a record.
type etcdOnce struct{ *etcd }

func openEtcdOnce(o options) ([]checker, error) {
	checkers, err := openEtcd(o)
	for i, each := range checkers {
		checkers[i] = etcdOnce{each.(*etcd)}
	}
	return checkers, err
}

// check is one transaction, which writes the record if there is none, and otherwise reads it.
func (e etcdOnce) check(deadline time.Time, mail stream.Mail) (bool, error) {
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	key := mail.Key()
	now := uint64(time.Now().UnixMilli())
	put := &pb.PutRequest{Key: []byte(key), Value: make([]byte, recordBytes)}
	binary.BigEndian.PutUint64(put.Value, now)
	done, err := e.kv.Txn(ctx, &pb.TxnRequest{
		Compare: []*pb.Compare{unchanged(key, 0)},
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: put.Key}}}},
	})
	if err != nil || done.Succeeded {
		return false, err
	}
	first := binary.BigEndian.Uint64(done.Responses[0].GetResponseRange().Kvs[0].Value)
	return now >= first+stream.DelayMs, nil
}
