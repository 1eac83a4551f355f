// Command raftnode is one node of a greylist that hashicorp/raft replicates: the rival of a library that is embedded,
// too.
//
// The callers are in this process. Standard input says what to do, one JSON array a line; the process ends when that
// does:
//
//	["status"]                                       -> {"id": ..., "leader": ..., "voters": [...]}
//	["run", in flight, seconds, warm-up, word, file] -> "begin", "end", then the result
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"time"

	"../stream"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	boltdb "github.com/hashicorp/raft-boltdb"
)

const (
	cachedEntries     = 2048 // followers are served from memory
	connections       = 3    // to each node, kept by the transport
	transportPatience = 10 * time.Second
	maxAppendEntries  = 1024
	snapshotsKept     = 2
	gcPercent         = 400     // GOGC: each check leaves garbage, so rare collections are faster.
	memoryBytes       = 4 << 30 // Above this, garbage is collected more often.
)

type options struct {
	id, directory string
	nodes         string // id=raft address=address for followers' checks, comma separated; the first one bootstraps
	ca, cert, key string
}

type place struct{ raft, checks string }

type node struct {
	raft   *raft.Raft
	id     string
	places map[string]place
	ask    func(group)
}

func warn(err error) { fmt.Fprintln(os.Stderr, "raftnode:", err) }

func main() {
	var o options
	flag.StringVar(&o.id, "id", "", "this node")
	flag.StringVar(&o.nodes, "nodes", "", "ID=RAFT_ADDRESS=CHECKS_ADDRESS,...: all nodes; the first one founds the cluster")
	flag.StringVar(&o.directory, "directory", "", "where the log is")
	flag.StringVar(&o.ca, "ca", "", "root certificate")
	flag.StringVar(&o.cert, "cert", "", "this node's certificate")
	flag.StringVar(&o.key, "key", "", "its key")
	flag.Parse()
	debug.SetGCPercent(gcPercent)
	debug.SetMemoryLimit(memoryBytes)
	n, err := open(o)
	if err != nil {
		warn(err)
		os.Exit(1)
	}
	say("open")
	n.readCommands()
	if err := n.raft.Shutdown().Error(); err != nil {
		warn(err)
	}
}

func open(o options) (*node, error) {
	n := &node{id: o.id, places: map[string]place{}}
	var members raft.Configuration
	for _, each := range strings.Split(o.nodes, ",") {
		parts := strings.Split(each, "=")
		if len(parts) != 3 {
			return nil, fmt.Errorf("%q is not ID=RAFT_ADDRESS=CHECKS_ADDRESS", each)
		}
		n.places[parts[0]] = place{parts[1], parts[2]}
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(parts[0]), Address: raft.ServerAddress(parts[1])})
	}
	tls, err := trust(o.ca, o.cert, o.key)
	if err != nil {
		return nil, err
	}
	peers, err := listen(n.places[o.id].raft, tls)
	if err != nil {
		return nil, err
	}
	followers, err := listen(n.places[o.id].checks, tls)
	if err != nil {
		return nil, err
	}
	logger := hclog.New(&hclog.LoggerOptions{Name: o.id, Level: hclog.Warn, Output: os.Stderr})
	transport := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: peers, MaxPool: connections, Timeout: transportPatience, Logger: logger})
	if err := os.MkdirAll(o.directory, 0o700); err != nil {
		return nil, err
	}
	bolt, err := boltdb.NewBoltStore(filepath.Join(o.directory, "raft.db"))
	if err != nil {
		return nil, err
	}
	log, err := openSegments(filepath.Join(o.directory, "log"))
	if err != nil {
		return nil, err
	}
	cache, err := raft.NewLogCache(cachedEntries, log)
	if err != nil {
		return nil, err
	}
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(o.directory, snapshotsKept, logger)
	if err != nil {
		return nil, err
	}
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(o.id)
	config.Logger = logger
	config.MaxAppendEntries = maxAppendEntries
	config.SnapshotThreshold = math.MaxUint64 // No snapshot disturbs a measurement.
	if known, err := raft.HasExistingState(cache, bolt, snapshots); err != nil {
		return nil, err
	} else if !known && members.Servers[0].ID == config.LocalID {
		if err := raft.BootstrapCluster(config, cache, bolt, snapshots, transport, members); err != nil {
			return nil, err
		}
	}
	records := newTable()
	if records.disk, err = openStored(filepath.Join(o.directory, "table.db")); err != nil {
		return nil, err
	}
	if n.raft, err = raft.NewRaft(config, records, cache, bolt, snapshots, transport); err != nil {
		return nil, err
	}
	n.serve(followers)
	return n, nil
}

// serve decides which way checks go: into the log here, or to the leader.
func (n *node) serve(followers *streams) {
	decide := (&collector{ship: entry(n.raft)}).ask
	forward := &collector{ship: (&link{leader: n.leader, stream: followers.Dial}).ship}
	n.ask = func(g group) {
		if n.raft.State() == raft.Leader {
			decide(g)
		} else {
			forward.ask(g)
		}
	}
	go serve(followers, decide)
}

// leader returns the address at which the leader accepts followers' checks.
func (n *node) leader() (string, bool) {
	address := string(n.raft.Leader())
	for _, each := range n.places {
		if each.raft == address {
			return each.checks, true
		}
	}
	return "", false
}

func (n *node) status() interface{} {
	leader, voters := "", []string{}
	for id, each := range n.places {
		if each.raft == string(n.raft.Leader()) {
			leader = id
		}
	}
	if members := n.raft.GetConfiguration(); members.Error() == nil {
		for _, each := range members.Configuration().Servers {
			voters = append(voters, string(each.ID))
		}
	}
	return map[string]interface{}{"id": n.id, "leader": leader, "voters": voters}
}

func (n *node) readCommands() {
	var label [nodeBytes]byte
	copy(label[:], n.id)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var words []interface{}
		if err := json.Unmarshal(lines.Bytes(), &words); err != nil || len(words) == 0 {
			warn(fmt.Errorf("%s is not a JSON array", lines.Bytes()))
			return
		}
		switch {
		case words[0] == "status":
			say(n.status())
		case words[0] == "run" && len(words) == 6:
			mail, err := stream.Open(words[5].(string), words[4].(string))
			if err != nil {
				warn(err)
				return
			}
			callers := loop{ask: n.ask, node: label, mail: mail}
			say(callers.run(int(words[1].(float64)), words[2].(float64), words[3].(float64)))
		default:
			warn(fmt.Errorf("%v is neither status nor run", words))
			return
		}
	}
}
