# Every task is in a form that changes nothing when it runs again.
- hosts: localhost
  gather_facts: false
  module_defaults:
    group/community.general.consul:
      token: "{{ management }}"
  tasks:
    - name: policy
      community.general.consul_policy:
        name: shop
        rules: key_prefix "shop/" { policy = "read" }
    - name: role
      community.general.consul_role:
        name: shop
        service_identities: [{ service_name: shop, datacenters: [dc1] }]
        node_identities: [{ node_name: web7, datacenter: dc1 }]
    - name: token whose secret Spine chooses
      community.general.consul_token:
        accessor_id: aaaaaaaa-0000-4000-8000-000000000001
        policies: [{ name: shop }]
    # Spine never shows a secret again, so the module would take a given one for a change.
    - name: look for the token with a given secret
      ansible.builtin.uri:
        url: http://localhost:8500/v1/acl/token/aaaaaaaa-0000-4000-8000-000000000002
        headers: { X-Consul-Token: "{{ management }}" }
        status_code: [200, 403, 404]
      register: known
    - name: token with a given secret
      community.general.consul_token:
        accessor_id: aaaaaaaa-0000-4000-8000-000000000002
        secret_id: "{{ omit if known.status == 200 else secret }}"
        policies: [{ name: shop }]
        roles: [{ name: shop }]
    - name: auth method
      community.general.consul_auth_method:
        name: nomad
        type: jwt
        config:
          JWKSURL: http://127.0.0.1:4646/.well-known/jwks.json
          BoundAudiences: [consul.io]
          ClaimMappings: { nomad_service: nomad_service }
    - name: binding rule
      community.general.consul_binding_rule:
        name: services
        auth_method: nomad
        bind_type: service
        bind_name: ${value.nomad_service}
        selector: '"nomad_service" in value'
    - name: service
      community.general.consul_agent_service:
        name: shop
        service_port: 8080
        tags: [blue]
        meta: { version: "1" }
    - name: check
      community.general.consul_agent_check:
        name: shop-alive
        service_id: shop
        ttl: 1h
      # The module reports a change on every run, also with Consul.
      changed_when: false
    - name: key
      community.general.consul_kv:
        key: shop/greeting
        value: hello
        token: "{{ management }}"
    - name: lookup
      ansible.builtin.assert:
        that: lookup('community.general.consul_kv', 'shop/greeting', token=secret) == 'hello'
