<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>EtcFS</short>
  <description>The hosts that mount an EtcFS filesystem connect to each other, which makes shared work faster.</description>
  <port protocol="tcp" port="24400-24463"/>
</service>
