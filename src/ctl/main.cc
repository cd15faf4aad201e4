#include <iostream>

#include "ctl/commands.h"
#include "ctl/process/process.h"

int main(int argc, char** argv) {
  etcfs::ctl::prepare_process();
  return etcfs::ctl::finish_process(etcfs::ctl::run(argc, argv, std::cout, std::cerr));
}
