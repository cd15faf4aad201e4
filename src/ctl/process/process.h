// Makes etcfsctl end with a message and its failure status, not with a signal, when it reaches a
// resource limit or cannot write its output.
#pragma once

namespace etcfs::ctl {

// Call it first in main().
void prepare_process();
// The status with which the chosen command reports a failure. The default is 1.
void set_failure_status(int status);
// gRPC aborts or hangs if it cannot start a thread or open a descriptor. This exits instead.
void require_resources_for_etcd();
// Flushes standard output, and returns the exit status of the process.
int finish_process(int status);

}  // namespace etcfs::ctl
