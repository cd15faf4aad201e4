# `cmake --install build [--prefix /usr]`. The packages are made from the same rules (packaging/make-packages).
include(GNUInstallDirs)
install(TARGETS etcfs RUNTIME DESTINATION ${CMAKE_INSTALL_SBINDIR})
install(TARGETS etcfsctl RUNTIME DESTINATION ${CMAKE_INSTALL_BINDIR})
# The CSI driver ships in the container image, not in the packages.
install(TARGETS etcfs-csi RUNTIME DESTINATION ${CMAKE_INSTALL_SBINDIR} COMPONENT csi EXCLUDE_FROM_ALL)
install(PROGRAMS running-mounts selinux/selinux-module DESTINATION libexec/etcfs)
install(FILES selinux/etcfs.cil DESTINATION share/etcfs/selinux)
install(FILES etcfs.toml.example firewalld.xml needrestart.conf DESTINATION share/etcfs)
install(FILES systemd/etcfs-backup@.timer systemd/etcfs-cluster.timer systemd/etcfs-replicate@.timer
              systemd/etcfs-wait@.service DESTINATION lib/systemd/system)
install(PROGRAMS fence/ebs-force-detach DESTINATION share/etcfs/fence)
install(DIRECTORY prometheus DESTINATION share/etcfs PATTERN "*test*" EXCLUDE)
install(DIRECTORY grafana DESTINATION share/etcfs OPTIONAL)
foreach(program etcfs etcfsctl)
  install(FILES completion/etcfs.bash DESTINATION share/bash-completion/completions RENAME ${program})
endforeach()
install(FILES completion/etcfs.zsh DESTINATION share/zsh/site-functions RENAME _etcfs)
install(FILES ../README.md ../CHANGELOG.md DESTINATION share/doc/etcfs)
install(DIRECTORY ../docs DESTINATION share/doc/etcfs)

install(CODE "
  set(CMAKE_INSTALL_SBINDIR \"${CMAKE_INSTALL_SBINDIR}\")
  set(CMAKE_INSTALL_BINDIR \"${CMAKE_INSTALL_BINDIR}\")
  set(programs \"$<TARGET_FILE_DIR:etcfs>\")
  set(emulator \"${CMAKE_CROSSCOMPILING_EMULATOR}\")
  set(generated \"${CMAKE_CURRENT_BINARY_DIR}\")")
install(SCRIPT install_generated.cmake)
