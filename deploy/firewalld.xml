<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>EtcFS</short>
  <description>The etcd of etcfsctl cluster, and the connections between hosts that make shared work faster.</description>
  <port protocol="tcp" port="24398-24463"/>
</service>
