# Restrictions that RBAC cannot express. They need Kubernetes 1.30: older versions do not put the node's name into a pod's token.
#
# An agent may write only the status of the EtcdMembers of its own node, because the controller signs certificates from that status.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: etcd-operator-agents
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [etcd.database.coreos.com]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [etcdmembers, etcdmembers/status]
  matchConditions:
    # Matches in any namespace, so the policy does not depend on where the operator is installed.
    - name: is-an-agent
      expression: request.userInfo.username.startsWith('system:serviceaccount:') && request.userInfo.username.endsWith(':etcd-operator-agent')
  variables:
    # Only the API server can set this, and it does so for tokens that are bound to a pod.
    - name: nodes
      expression: >-
        'authentication.kubernetes.io/node-name' in request.userInfo.extra
        ? request.userInfo.extra['authentication.kubernetes.io/node-name'] : []
  validations:
    - expression: request.operation == 'UPDATE' && request.subResource == 'status'
      message: an agent writes the status of EtcdMembers and nothing else of them
    # The stored object decides, because the request could name any node.
    - expression: request.operation == 'UPDATE' && variables.nodes == [oldObject.spec.nodeName]
      messageExpression: >-
        'an agent writes only the status of its own node: its token is of ' + (size(variables.nodes) == 0 ? 'no node' : variables.nodes[0])
        + ', the EtcdMember of ' + oldObject.spec.nodeName
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-operator-agents
spec:
  policyName: etcd-operator-agents
  validationActions: [Deny]
---
# Guards what the datastore depends on against accidental deletion: the EtcdCluster from the preflight checks on, the CRDs, the CA's
# Secret, and every namespace with the label etcd.database.coreos.com/protected. To delete one of them, annotate it first:
#   kubectl annotate <kind> <name> etcd.database.coreos.com/allow-deletion=<name>
# Admission policies cannot guard admission policies, so use RBAC to limit who may delete these two.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: etcd-operator-protection
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [etcd.database.coreos.com]
        apiVersions: ["*"]
        operations: [DELETE]
        resources: [etcdclusters]
      - apiGroups: [apiextensions.k8s.io]
        apiVersions: ["*"]
        operations: [DELETE]
        resources: [customresourcedefinitions]
      - apiGroups: [""]
        apiVersions: ["*"]
        operations: [DELETE]
        resources: [namespaces]
      - apiGroups: [""]
        apiVersions: ["*"]
        operations: [DELETE]
        resources: [secrets]
  matchConditions:
    # etcd-ca is the default of spec.TLS.ca.secretName. `etcd-operator install` and the chart put in another name or namespace.
    # The name comes from oldObject, because a request to delete a whole collection has none.
    - name: is-protected
      expression: |-
        (request.resource.resource == 'customresourcedefinitions' && oldObject.metadata.name.endsWith('.etcd.database.coreos.com'))
        || (request.resource.resource == 'secrets' && request.namespace == 'kube-system' && oldObject.metadata.name == 'etcd-ca')
        || (request.resource.resource == 'namespaces'
            && has(oldObject.metadata.labels) && 'etcd.database.coreos.com/protected' in oldObject.metadata.labels)
        || (request.resource.resource == 'etcdclusters' && has(oldObject.status) && has(oldObject.status.kubeadm)
            && oldObject.status.kubeadm.phase in ['Adopting', 'Adopted', 'Releasing'])
        || (request.resource.resource == 'etcdclusters'
            && has(oldObject.spec.selfHosted) && has(oldObject.status) && has(oldObject.status.pivot)
            && has(oldObject.status.pivot.preflightID)
            && !(has(oldObject.spec.selfHosted.preflightOnly) && oldObject.spec.selfHosted.preflightOnly)
            && !(has(oldObject.status.pivot.phase) && oldObject.status.pivot.phase == 'Aborted'))
  validations:
    - expression: >-
        has(oldObject.metadata.annotations) && 'etcd.database.coreos.com/allow-deletion' in oldObject.metadata.annotations
        && oldObject.metadata.annotations['etcd.database.coreos.com/allow-deletion'] == oldObject.metadata.name
      messageExpression: >-
        'the datastore of this cluster hangs on ' + oldObject.metadata.name
        + '; if it is to go, annotate it first: etcd.database.coreos.com/allow-deletion=' + oldObject.metadata.name
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-operator-protection
spec:
  policyName: etcd-operator-protection
  validationActions: [Deny]
