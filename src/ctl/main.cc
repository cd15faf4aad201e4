#include <iostream>

#include "base/exit.h"
#include "ctl/commands.h"
#include "ctl/process/process.h"
#include "ctl/top/mount_state.h"

int main(int argc, char** argv) {
  etcfs::ctl::prepare_process();
  const int status = etcfs::ctl::run(argc, argv, std::cout, std::cerr);
  if (status != 0) etcfs::ctl::explain_failed_mount({argv + 1, argv + argc}, std::cerr);
  etcfs::exit_without_handlers(etcfs::ctl::finish_process(status));
}
